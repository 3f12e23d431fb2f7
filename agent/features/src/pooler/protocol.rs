//! The messages of `GET /pooler`, which a proxy with a pooler sends to the leader, and the leader's notes about them.

use primacy_core::policy::pooler::Announcement;
use primacy_member::host::escape::printable;
use primacy_member::host::secret;
use primacy_postgres::PooledRoles;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

/// The path of the request.
pub const PATH: &str = "/pooler";

/// The parameter `pooler`, in JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolerReport {
    /// Identifies the process. Two hosts can have the same name.
    pub id: u64,
    /// `HOST_NAME/LISTEN_ADDRESS`.
    pub name: String,
    /// Why PgBouncer serves no clients, or has outdated files.
    pub problem: Option<String>,
    /// The proxy can pause PgBouncer.
    pub is_running: bool,
    pub is_paused: bool,
    /// The proxy has been told to stop.
    pub is_stopping: bool,
    pub drain_timeout_seconds: u64,
    /// The ID of the last drain request that it has completed.
    pub drained: u64,
    /// The server processes whose transactions have outlasted that drain.
    pub open: Vec<u32>,
    /// The digest of the roles that it has.
    pub roles: String,
    /// The pools with the most clients.
    pub pools: Vec<Pool>,
    /// PgBouncer's version; empty before its first start, and from a proxy of 0.4.0.
    pub version: String,
    /// It leads to the standbys.
    pub is_read_only: bool,
    /// A newer process of the proxy gets the new clients.
    pub is_replaced: bool,
    /// The server processes whose results wait for a client to read them.
    pub stalled: Vec<u32>,
    /// The last [`Renewal::reconnect`] that it has completed.
    pub reconnected: u64,
}

impl PoolerReport {
    /// The most entries of a list.
    pub const ENTRIES_MAX: usize = 8;

    /// What is kept of a report without a valid key: no text of its own, and one entry for each `sender`.
    #[must_use]
    pub fn without_texts(&self, sender: IpAddr) -> PoolerReport {
        let mut hasher = DefaultHasher::new();
        sender.hash(&mut hasher);
        PoolerReport {
            id: hasher.finish(),
            name: format!("at {sender}"),
            is_running: self.is_running,
            is_stopping: self.is_stopping,
            ..PoolerReport::default()
        }
    }
}

/// The connections of one role to one database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pool {
    pub database: String,
    pub user: String,
    /// All client connections.
    pub clients: u64,
    /// The clients that wait for a server connection.
    pub waiting: u64,
    /// The longest of these waits.
    pub wait_seconds: u64,
    /// All server connections.
    pub servers: u64,
    /// The server connections that are in a transaction.
    pub busy_servers: u64,
}

/// The response.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolerAnswer {
    pub announcement: Announcement,
    /// Identifies the announcement. A request with `?seen=VERSION` waits for another one, or for other roles.
    pub version: String,
    /// Set if the pooler has other roles.
    pub roles: Option<Roles>,
    /// Whether an unfinished rotation of the CA replaces the key of the request.
    pub is_key_outgoing: bool,
    /// The names of the running poolers that use such a key, or one that is no longer valid.
    pub outdated: Vec<String>,
    /// The [stalled](PoolerReport::stalled) processes that the server does not have. Their clients are to be disconnected.
    pub ended: Vec<u32>,
    pub renewal: Renewal,
}

/// What the poolers need to know, besides the roles, to replace their server connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Renewal {
    /// The ID of the latest `POST /reconnect`, which asks for new server connections; 0 if there has been none.
    pub reconnect: u64,
    /// The standbys that lack a commit from before that request, or from before the last change of the roles.
    pub lagging: BTreeSet<String>,
}

/// The response to `POST /reconnect`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reconnection {
    /// The names of the poolers whose next transactions get new server connections.
    pub reconnected: Vec<String>,
    /// The names of the running poolers that have not confirmed that.
    pub unconfirmed: Vec<String>,
}

/// The roles that can log in through a pooler. They have no `Debug`, so that they cannot be logged by accident.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    pub digest: String,
    /// The SCRAM verifier of each role.
    pub verifiers: BTreeMap<String, String>,
    /// See [`PooledRoles::logins`].
    #[serde(default)]
    pub logins: BTreeMap<String, BTreeMap<String, i64>>,
    /// See [`Postgres::login_configuration`](primacy_postgres::Postgres::login_configuration).
    #[serde(default)]
    pub configuration: i64,
}

impl Roles {
    pub fn new(PooledRoles { verifiers, logins }: PooledRoles, configuration: i64) -> Roles {
        let mut roles = Roles { digest: String::new(), verifiers, logins, configuration };
        roles.digest = secret::digest(serde_json::json!(roles).to_string().as_bytes());
        roles
    }

    /// Whether a session of `role` in `database` that began at the time of `earlier` can differ from a new one. The sessions of a role
    /// that cannot log in any more continue, as they do without a pooler.
    pub(crate) fn outdates(&self, earlier: &Roles, database: &str, role: &str) -> bool {
        let scopes = [("", ""), (database, ""), ("", role), (database, role)];
        let differs = |(database, role)| self.login(database, role) != earlier.login(database, role);
        let has_changed = self.configuration != earlier.configuration || scopes.into_iter().any(differs);
        has_changed && self.verifiers.contains_key(role)
    }

    fn login(&self, database: &str, role: &str) -> Option<&i64> {
        self.logins.get(database)?.get(role)
    }
}

/// The agent's verdict on a pooler's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyState {
    Current,
    /// It is valid until an unfinished rotation of the CA continues.
    Outgoing,
    #[serde(other)]
    Refused,
}

/// A pooler in `GET /diagnostics`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SeenPooler {
    pub report: PoolerReport,
    pub key: KeyState,
}

/// The most characters of a text in a report that are kept.
pub(crate) const TEXT_CHARS_MAX: usize = 330;

/// Reads a report, limits its size, and makes its texts safe for a terminal.
pub fn parse_report(json: &str) -> Option<PoolerReport> {
    let mut report: PoolerReport = serde_json::from_str(json).ok()?;
    report.open.truncate(PoolerReport::ENTRIES_MAX);
    report.stalled.truncate(PoolerReport::ENTRIES_MAX);
    report.pools.truncate(PoolerReport::ENTRIES_MAX);
    let names = report.pools.iter_mut().flat_map(|pool| [&mut pool.database, &mut pool.user]);
    for text in
        names.chain([&mut report.name, &mut report.roles, &mut report.version]).chain(&mut report.problem)
    {
        *text = printable(text).chars().take(TEXT_CHARS_MAX).collect();
    }
    Some(report)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn roles(names: &[&str], logins: serde_json::Value) -> Roles {
        let verifiers = names.iter().map(|name| (name.to_string(), String::new())).collect();
        Roles::new(PooledRoles { verifiers, logins: serde_json::from_value(logins).expect("hashes") }, 1)
    }

    #[test]
    fn a_change_outdates_only_the_sessions_that_it_concerns() {
        let before = roles(&["a", "b"], json!({"": {"a": 1, "b": 1}, "x": {"": 1}, "y": {"": 1}}));
        let outdated = |after: &Roles| {
            let pools = [("x", "a"), ("x", "b"), ("y", "a"), ("y", "b")].into_iter();
            let names = pools.filter(|(database, role)| after.outdates(&before, database, role));
            names.map(|(database, role)| format!("{database}{role}")).collect::<Vec<_>>().join(" ")
        };
        for (names, logins, expected) in [
            (
                &["a", "b", "c"][..],
                json!({"": {"a": 1, "b": 1, "c": 1}, "x": {"": 1, "c": 1}, "y": {"": 1}}),
                "",
            ),
            (&["a"], json!({"": {"a": 1}, "x": {"": 1}, "y": {"": 1}}), ""),
            (&["a", "b"], json!({"": {"a": 2, "b": 1}, "x": {"": 1}, "y": {"": 1}}), "xa ya"),
            (&["a", "b"], json!({"": {"a": 1, "b": 1}, "x": {"": 1, "b": 1}, "y": {"": 1}}), "xb"),
            (&["a", "b"], json!({"": {"a": 1, "b": 1}, "x": {"": 1}}), "ya yb"),
        ] {
            assert_eq!(outdated(&roles(names, logins)), expected);
        }
        assert_eq!(outdated(&Roles { configuration: 2, ..before.clone() }), "xa xb ya yb");
    }
}
