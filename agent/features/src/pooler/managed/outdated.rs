//! Finds the databases whose server connections must be replaced. PgBouncer cannot replace those of a single role.
//!
//! A pool gives its clients the parameters of its first server connection, and each connection keeps the settings and the prepared
//! statements that it has got. `RECONNECT` clears both, and lets the open transactions finish.

use crate::pooler::control::{ADMIN_DATABASE, Row, established_servers};
use crate::pooler::protocol::Roles;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The least time between two replacements for one database. A role that keeps changing its settings would slow the others down.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long a database without clients keeps its server connections. `DROP DATABASE` waits 5 s for them.
const UNUSED_TIME: Duration = Duration::from_secs(2);

/// Since when a database has had no client.
struct Unused {
    since: Instant,
    /// The number of logins until then. Short sessions can begin and end between two readings.
    logins: u64,
}

/// The replacements of one PgBouncer process. Its methods take the result of `SHOW POOLS`.
pub(super) struct Outdated {
    /// The roles at the last comparison.
    roles: Arc<Roles>,
    /// The time at which each outdated database is due.
    pending: BTreeMap<String, Instant>,
    /// The time of each recent replacement.
    replaced: BTreeMap<String, Instant>,
    unused: BTreeMap<String, Unused>,
    /// For each database, the roles that have had a server connection since the last replacement.
    served: BTreeMap<String, BTreeSet<String>>,
}

impl Outdated {
    pub(super) fn new(roles: Arc<Roles>) -> Outdated {
        Outdated {
            roles,
            pending: BTreeMap::new(),
            replaced: BTreeMap::new(),
            unused: BTreeMap::new(),
            served: BTreeMap::new(),
        }
    }

    /// Marks the databases in which `roles` change a login, for the time `at`. `pools` must have been read after them.
    pub(super) fn note_roles(&mut self, roles: &Arc<Roles>, pools: &[Row], at: Instant) {
        let earlier = std::mem::replace(&mut self.roles, Arc::clone(roles));
        for pool in
            pools.iter().filter(|pool| roles.outdates(&earlier, pool.text("database"), pool.text("user")))
        {
            self.mark(pool.text("database"), at);
        }
    }

    /// Lets the next marks be due at once.
    pub(super) fn forget_times(&mut self) {
        self.pending.clear();
        self.replaced.clear();
    }

    pub(super) fn mark_all(&mut self, pools: &[Row], now: Instant) {
        pools.iter().for_each(|pool| self.mark(pool.text("database"), now));
    }

    /// Marks the databases that have had no client for a while. `statistics` is the result of `SHOW STATS`.
    pub(super) fn note_use(&mut self, pools: &[Row], statistics: &[Row], now: Instant) {
        let having = |has: fn(&Row) -> bool| -> BTreeSet<&str> {
            pools.iter().filter(|pool| has(pool)).map(|pool| pool.text("database")).collect()
        };
        let connected = having(|pool| established_servers(pool) > 0);
        let used = having(|pool| pool.number("cl_active") + pool.number("cl_waiting") > 0);
        let mut before = std::mem::take(&mut self.unused);
        for row in statistics {
            let database = row.text("database");
            if used.contains(database) || !connected.contains(database) {
                continue;
            }
            let logins = row.number("total_client_login_count");
            let known = before.remove(database).filter(|unused| unused.logins == logins);
            let unused = known.unwrap_or(Unused { since: now, logins });
            if now >= unused.since + UNUSED_TIME {
                self.mark(database, now);
            }
            self.unused.insert(database.to_owned(), unused);
        }
    }

    /// After a login to the server `has_failed`, marks the databases of the pools that have lost all their connections. Such a pool
    /// would reject its next request with that error, however much later. After a replacement, a new client causes a login instead.
    pub(super) fn note_logins(&mut self, pools: &[Row], has_failed: bool, now: Instant) {
        for pool in pools {
            let database = pool.text("database");
            let role = pool.text("user");
            if established_servers(pool) > 0 {
                self.served.entry(database.to_owned()).or_default().insert(role.to_owned());
            } else if has_failed
                && pool.number("sv_login") == 0
                && self.served.get(database).is_some_and(|roles| roles.contains(role))
            {
                self.mark(database, now);
            }
        }
    }

    /// Records that a pause has made PgBouncer forget its pools' parameters.
    pub(super) fn note_pause(&mut self) {
        self.served.clear();
    }

    fn mark(&mut self, database: &str, at: Instant) {
        if database != ADMIN_DATABASE {
            let earliest = self.replaced.get(database).map_or(at, |last| at.max(*last + INTERVAL));
            self.pending.entry(database.to_owned()).or_insert(earliest);
        }
    }

    /// The time at which the next database is due.
    pub(super) fn next(&self) -> Option<Instant> {
        self.pending.values().copied().min()
    }

    /// Whether a database that was marked at `time` may still be waiting.
    pub(super) fn has_marks_from(&self, time: Instant) -> bool {
        self.next().is_some_and(|due| due <= time + INTERVAL)
    }

    pub(super) fn due(&self, now: Instant) -> BTreeSet<String> {
        self.pending.iter().filter(|(_, at)| **at <= now).map(|(database, _)| database.clone()).collect()
    }

    /// Records that the connections of `databases` have been replaced.
    pub(super) fn note_replaced(&mut self, databases: BTreeSet<String>, now: Instant) {
        self.pending.retain(|database, _| !databases.contains(database));
        self.served.retain(|database, _| !databases.contains(database));
        self.replaced.retain(|_, last| now < *last + INTERVAL);
        self.replaced.extend(databases.into_iter().map(|database| (database, now)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(columns: &[(&str, &str)]) -> Row {
        Row(columns.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect())
    }

    #[test]
    fn a_database_is_replaced_at_most_once_a_second() {
        let start = Instant::now();
        let pools = [row(&[("database", "a")]), row(&[("database", ADMIN_DATABASE)])];
        let mut outdated = Outdated::new(Arc::default());
        outdated.mark_all(&pools, start);
        assert_eq!(Vec::from_iter(outdated.due(start)), ["a"]);
        outdated.note_replaced(outdated.due(start), start);
        assert_eq!(outdated.next(), None);
        outdated.mark_all(&pools, start);
        assert_eq!(outdated.next(), Some(start + INTERVAL));
    }

    #[test]
    fn a_role_that_is_refused_again_and_again_causes_one_replacement() {
        let now = Instant::now();
        let pool = |servers| [row(&[("database", "a"), ("user", "u"), ("sv_idle", servers)])];
        let mut outdated = Outdated::new(Arc::default());
        outdated.note_logins(&pool("1"), true, now);
        outdated.note_logins(&pool("0"), false, now);
        assert_eq!(outdated.next(), None);
        outdated.note_logins(&pool("0"), true, now);
        assert_eq!(outdated.next(), Some(now));
        outdated.note_replaced(outdated.due(now), now);
        outdated.note_logins(&pool("0"), true, now);
        assert_eq!(outdated.next(), None);
    }

    #[test]
    fn short_sessions_keep_a_database_in_use() {
        let start = Instant::now();
        let pools = [row(&[("database", "a"), ("sv_idle", "1")])];
        let mut outdated = Outdated::new(Arc::default());
        for (seconds, logins, is_due) in [(0, "1", false), (2, "2", false), (3, "2", false), (4, "2", true)] {
            let statistics = [row(&[("database", "a"), ("total_client_login_count", logins)])];
            outdated.note_use(&pools, &statistics, start + Duration::from_secs(seconds));
            assert_eq!(outdated.next().is_some(), is_due, "after {seconds} s");
        }
    }
}
