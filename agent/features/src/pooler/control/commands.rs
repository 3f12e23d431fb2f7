//! Reads PgBouncer's state for the policy, and expresses the policy's steps as console commands.
//!
//! A marker is an entry of `[databases]` that no client uses. It is set by pausing it, so it survives a reload and ends
//! with the process, exactly as the pause does. Its `dbname` names the member whose configuration file is loaded.

use super::console::{Console, Row};
use super::login::ADMIN_DATABASE;
use anyhow::{Result, bail};
use primacy_core::policy::pooler::{Group, Observation, Target};
use primacy_member::settings::PgBouncer;
use std::collections::{BTreeMap, BTreeSet};

/// The marker of a pause of all databases, and the prefix of the markers of single ones.
const MARKER: &str = "primacy_pause";

/// The size of the commands in one write. They fit in one TCP segment on any IPv6 link, with the framing of TLS.
const BATCH_BYTES_MAX: usize = 1_000;

/// Commands that must run together.
pub(super) type Atomic = Vec<String>;

/// The host and port of each entry of `[databases]`.
pub(super) type Destinations = BTreeMap<String, (String, u64)>;

/// The pools that are paused together: one database, or all of them.
#[derive(Debug)]
pub(super) struct Pools {
    marker: String,
    database: Option<String>,
    /// Set if all databases must be named, because PgBouncer is shutting down.
    each: Option<Vec<String>>,
}

impl Pools {
    /// Sets the marker and pauses. If an operator has paused all of PgBouncer, both commands fail.
    pub(super) fn pause(&self) -> Atomic {
        [vec![format!("PAUSE {}", identifier(&self.marker))], self.commands("PAUSE")].concat()
    }

    /// Resumes and clears the marker. `RECONNECT` makes PgBouncer forget the parameters of the former server, such as its version.
    pub(super) fn resume(&self) -> Atomic {
        let marker = vec![format!("RESUME {}", identifier(&self.marker))];
        [self.commands("RECONNECT"), self.commands("RESUME"), marker].concat()
    }

    fn commands(&self, verb: &str) -> Vec<String> {
        let command = |name: &String| format!("{verb} {}", identifier(name));
        match (&self.database, &self.each) {
            (Some(name), _) => vec![command(name)],
            (None, Some(names)) => names.iter().map(command).collect(),
            (None, None) => vec![verb.to_owned()],
        }
    }
}

/// One result of `SHOW DATABASES`.
pub(super) struct Databases<'a> {
    settings: &'a PgBouncer,
    rows: Vec<Row>,
    /// The groups that have their entries in PgBouncer, in the order of [`Observation::groups`].
    pub groups: Vec<Pools>,
    /// The entries that PgBouncer lacks.
    pub missing: Vec<String>,
}

impl<'a> Databases<'a> {
    /// Interprets the rows.
    pub(super) fn new(settings: &'a PgBouncer, rows: Vec<Row>) -> Databases<'a> {
        let single = |name: &String| Pools {
            marker: format!("{MARKER}_{name}"),
            database: Some(name.clone()),
            each: None,
        };
        let all = settings.databases.is_empty().then(|| Pools {
            marker: MARKER.to_owned(),
            database: None,
            each: None,
        });
        let mut found = Databases { settings, rows, groups: Vec::new(), missing: Vec::new() };
        for pools in settings.databases.iter().map(single).chain(all) {
            let absent = pools.database.iter().chain([&pools.marker]).find(|name| found.row(name).is_none());
            match absent.cloned() {
                Some(name) => found.missing.push(name),
                None => found.groups.push(pools),
            }
        }
        found
    }

    /// Makes a pause of all databases name each one.
    pub(super) fn name_each(&mut self) {
        let names: Vec<String> = self.entries().map(|entry| entry.text("name").to_owned()).collect();
        self.groups.iter_mut().for_each(|pools| pools.each = Some(names.clone()));
    }

    /// The state as seen by the member `me`. `pools` is the result of `SHOW POOLS`.
    pub(super) fn observation(&self, me: &str, pools: &[Row]) -> Observation {
        let mut seen = Observation::default();
        for pools in &self.groups {
            let mut group = Group::default();
            group.is_marked = self.is_paused(&pools.marker);
            // PgBouncer 1.18 does not show an operator's pause of all databases, but then refuses to set a marker.
            group.is_paused = pools.database.as_ref().map_or(group.is_marked, |name| self.is_paused(name));
            seen.groups.push(group);
        }
        for pool in pools.iter().filter(|pool| self.is_controlled(pool.text("database"))) {
            seen.logins += pool.number("sv_login");
            seen.servers += established_servers(pool);
            // A session keeps its server connection until the client disconnects, so waiting for it is futile.
            if pool.text("pool_mode") != "session" {
                seen.transactions += pool.number("sv_active");
            }
        }
        if self.settings.config_dir.is_some() {
            let markers = self.groups.iter().filter_map(|pools| self.row(&pools.marker));
            // Without `dbname`, PgBouncer shows the entry's own name.
            let mut members =
                markers.map(|row| row.text("database")).filter(|name| !name.starts_with(MARKER));
            seen.target = match members.next() {
                None => Target::Unset,
                Some(member) if member == me => Target::Here,
                Some(_) => Target::Other,
            };
        }
        seen
    }

    /// The PostgreSQL processes whose transactions [`observation`](Self::observation) counts. `servers` is the result of
    /// `SHOW SERVERS`.
    pub(crate) fn busy_processes(&self, pools: &[Row], servers: &[Row]) -> Vec<u32> {
        let is_awaited = |server: &&Row| {
            let is_own = |pool: &&Row| ["database", "user"].iter().all(|it| pool.text(it) == server.text(it));
            let is_session =
                pools.iter().find(is_own).is_some_and(|pool| pool.text("pool_mode") == "session");
            server.text("state") == "active" && self.is_controlled(server.text("database")) && !is_session
        };
        servers
            .iter()
            .filter(is_awaited)
            .filter_map(|server| server.text("remote_pid").parse().ok())
            .collect()
    }

    /// The entries for this cluster's clients.
    pub(super) fn entries(&self) -> impl Iterator<Item = &Row> {
        let is_for_clients = |name: &str| name != ADMIN_DATABASE && !name.starts_with(MARKER);
        self.rows
            .iter()
            .filter(move |row| is_for_clients(row.text("name")) && self.is_controlled(row.text("name")))
    }

    /// Where those entries lead.
    pub(crate) fn destinations(&self) -> Destinations {
        self.entries()
            .map(|row| (row.text("name").to_owned(), (row.text("host").to_owned(), row.number("port"))))
            .collect()
    }

    /// Keeps the rows of `SHOW SERVERS` that are in use and lead to the previous primary. `close_needed` alone does not show
    /// that: with TLS, versions before 1.24 set it on all connections at each reload.
    fn retain_old(&self, servers: &mut Vec<Row>, former: &Destinations) {
        let present = self.destinations();
        servers.retain(|server| {
            let entry = server.text("database");
            let peer = (server.text("addr").to_owned(), server.number("port"));
            let has_moved =
                present.get(entry).is_some_and(|now| former.get(entry) != Some(now) && peer != *now);
            has_moved && server.text("state") == "active" && server.number("close_needed") == 1
        });
    }

    /// Closes the connections to the previous primary, and returns their number.
    pub(crate) async fn close_old_connections(
        &self,
        console: &mut Console,
        former: &Destinations,
    ) -> Result<usize> {
        let mut servers = console.show("SERVERS").await?;
        self.retain_old(&mut servers, former);
        if servers.is_empty() {
            return Ok(0);
        }
        let clients = console.show("CLIENTS").await?;
        let errors = run(console, self.kill_commands(&servers, &clients)).await?;
        match errors.iter().find(|error| *error != "client not found") {
            // `KILL` is refused while an operator has paused all databases.
            Some(error) if error.contains("paused") => Ok(0),
            Some(error) => bail!("could not close the connections to the previous primary: {error}"),
            None => Ok(servers.len()),
        }
    }

    /// PgBouncer 1.24 and later give each client an ID, and can disconnect single clients. Earlier versions can only
    /// disconnect all clients of a database, which also pauses it.
    fn kill_commands(&self, servers: &[Row], clients: &[Row]) -> Vec<Atomic> {
        if clients.iter().any(|client| !client.text("id").is_empty()) {
            let old: BTreeSet<_> = servers.iter().map(|server| server.text("ptr")).collect();
            let stuck = clients.iter().filter(|client| old.contains(client.text("link")));
            return stuck.map(|client| vec![format!("KILL_CLIENT {}", client.number("id"))]).collect();
        }
        let names: BTreeSet<_> = servers.iter().map(|server| server.text("database")).collect();
        let kill = |name: &str| {
            let verbs = if self.is_paused(name) { &["KILL"][..] } else { &["KILL", "RESUME"] };
            verbs.iter().map(|verb| format!("{verb} {}", identifier(name))).collect()
        };
        names.into_iter().map(kill).collect()
    }

    fn row(&self, name: &str) -> Option<&Row> {
        self.rows.iter().find(|row| row.text("name") == name)
    }

    fn is_paused(&self, name: &str) -> bool {
        self.row(name).is_some_and(|row| row.number("paused") == 1)
    }

    fn is_controlled(&self, database: &str) -> bool {
        self.settings.databases.is_empty() || self.settings.databases.iter().any(|name| name == database)
    }
}

/// The server connections in a row of `SHOW POOLS` that have logged in.
pub(crate) fn established_servers(pool: &Row) -> u64 {
    ["sv_active", "sv_idle", "sv_used", "sv_tested"].iter().map(|state| pool.number(state)).sum()
}

/// A value of `SHOW CONFIG` or `SHOW STATE`; empty if there is none.
pub(super) fn setting<'a>(rows: &'a [Row], key: &str) -> &'a str {
    rows.iter().find(|row| row.text("key") == key).map_or("", |row| row.text("value"))
}

/// Loads another configuration file.
pub(super) fn repoint(file: &str) -> Atomic {
    vec![format!("SET conffile = '{}'", file.replace('\'', "''")), "RELOAD".to_owned()]
}

/// Runs the commands in as few writes as possible, and returns PgBouncer's errors.
pub(super) async fn run(console: &mut Console, commands: Vec<Atomic>) -> Result<Vec<String>> {
    let mut errors = Vec::new();
    for batch in batches(commands) {
        errors.extend(console.run(&batch).await?);
    }
    Ok(errors)
}

fn batches(commands: Vec<Atomic>) -> Vec<Vec<String>> {
    // A query has a type, a length and a terminator.
    let bytes = |commands: &[String]| commands.iter().map(|command| command.len() + 6).sum::<usize>();
    let mut batches: Vec<Vec<String>> = Vec::new();
    for atomic in commands {
        match batches.last_mut() {
            Some(batch) if bytes(batch) + bytes(&atomic) <= BATCH_BYTES_MAX => batch.extend(atomic),
            Some(_) | None => batches.push(atomic),
        }
    }
    batches
}

/// Quotes the name of a database for a command.
pub(crate) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses rows of the form `column=value ...`.
    fn rows(lines: &[&str]) -> Vec<Row> {
        let column = |pair: &str| pair.split_once('=').map(|(name, value)| (name.into(), value.into()));
        lines.iter().map(|line| Row(line.split(' ').filter_map(column).collect())).collect()
    }

    fn settings(databases: &[&str]) -> PgBouncer {
        PgBouncer {
            hosts: Vec::new(),
            username: String::new(),
            password: None,
            tls: None,
            config_dir: Some("/etc".to_owned()),
            databases: databases.iter().map(ToString::to_string).collect(),
            options: Default::default(),
        }
    }

    #[test]
    fn observes_only_the_configured_databases() {
        let settings = settings(&["a", "b"]);
        let entries = rows(&["name=a paused=1", "name=primacy_pause_a database=db1 paused=0", "name=b"]);
        let databases = Databases::new(&settings, entries);
        assert_eq!(databases.missing, ["primacy_pause_b"]);
        let pools = rows(&[
            "database=a sv_active=2 sv_login=1 pool_mode=transaction",
            "database=a sv_active=4 pool_mode=session",
            "database=c sv_active=8 sv_login=1 pool_mode=transaction",
        ]);
        let seen = databases.observation("db1", &pools);
        assert_eq!((seen.target, seen.transactions, seen.logins), (Target::Here, 2, 1));
        assert!(matches!(seen.groups[..], [Group { is_marked: false, is_paused: true, .. }]));
        assert_eq!(databases.observation("db2", &[]).target, Target::Other);
        let pools = rows(&["database=a user=u pool_mode=transaction", "database=a user=s pool_mode=session"]);
        let servers = rows(&[
            "database=a user=u state=active remote_pid=1",
            "database=a user=u state=idle remote_pid=2",
            "database=a user=s state=active remote_pid=3",
            "database=c user=u state=active remote_pid=4",
        ]);
        assert_eq!(databases.busy_processes(&pools, &servers), [1]);
    }

    #[test]
    fn disconnects_single_clients_if_it_can_and_keeps_an_operators_pause() {
        let settings = settings(&[]);
        let databases = Databases::new(&settings, rows(&["name=a paused=0", "name=b paused=1"]));
        let servers = rows(&["database=a ptr=0x1", "database=b ptr=0x2"]);
        let kill = |clients: &[&str]| databases.kill_commands(&servers, &rows(clients)).concat();
        assert_eq!(kill(&["id=7 link=0x1", "id=8 link=0x3", "id=9 link="]), ["KILL_CLIENT 7"]);
        assert_eq!(kill(&["link=0x1"]), [r#"KILL "a""#, r#"RESUME "a""#, r#"KILL "b""#]);
    }

    #[test]
    fn only_connections_of_a_moved_entry_to_its_old_server_are_old() {
        let settings = settings(&[]);
        let with = |app| Databases::new(&settings, rows(&[app, "name=reports host=standby.example"]));
        let mut servers = rows(&[
            "database=app addr=10.0.0.1 state=active close_needed=1",
            "database=app addr=10.0.0.2 state=active close_needed=1",
            "database=reports addr=10.0.0.3 state=active close_needed=1",
        ]);
        with("name=app host=10.0.0.2")
            .retain_old(&mut servers, &with("name=app host=10.0.0.1").destinations());
        assert_eq!(servers.iter().map(|server| server.text("addr")).collect::<Vec<_>>(), ["10.0.0.1"]);
    }

    #[test]
    fn a_pause_is_quoted_and_never_separated_from_its_marker() {
        let pools = Pools { marker: "m".repeat(60), database: Some("a \"b".to_owned()), each: None };
        assert_eq!(pools.pause()[1], r#"PAUSE "a ""b""#);
        let batches = batches(vec![pools.pause(); 50]);
        assert!(batches.len() > 1 && batches.iter().all(|batch| batch.len() % 2 == 0));
        assert_eq!(repoint("/o'x/db1.ini")[0], "SET conffile = '/o''x/db1.ini'");
    }
}
