//! A plain PostgreSQL server on the client host, which gets the same statements as the cluster and which no operation touches.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};

use super::oracles::{Oracle, PATIENCE};
use super::plan::{Concurrent, HOSTS, StatementKind};
use super::state::{Life, programs};
use crate::cluster::Node;
use crate::lab::shell::{Job, Shell, retry};

pub(super) const REFERENCE: &str = "port=5434 dbname=postgres";

const SCHEMA: [&str; 6] = [
    "CREATE ROLE tenant LOGIN SUPERUSER PASSWORD 'tenant'",
    "CREATE SCHEMA shop",
    "CREATE TABLE shop.applied (number int PRIMARY KEY)",
    "CREATE TABLE shop.items (id int PRIMARY KEY, name text UNIQUE, version int)",
    "CREATE TABLE shop.rewritten (id int PRIMARY KEY, note text)",
    "CREATE UNLOGGED TABLE shop.cache (id int PRIMARY KEY)",
];

/// The queries whose results every member must share with the reference.
const QUERIES: [(&str, &str); 5] = [
    (
        "roles",
        "SELECT rolname, rolcanlogin, rolconnlimit, rolpassword FROM pg_authid WHERE rolname ~ '^shop_' ORDER BY 1",
    ),
    (
        "memberships",
        "SELECT member::regrole::text, roleid::regrole FROM pg_auth_members WHERE member::regrole::text ~ '^shop_' ORDER BY 1",
    ),
    (
        "settings",
        "SELECT setrole::regrole::text, setting FROM pg_db_role_setting, unnest(setconfig) AS setting \
         WHERE setting ~ '^shop' ORDER BY 1, 2",
    ),
    ("replication origins", "SELECT roname FROM pg_replication_origin WHERE roname ~ '^shop_' ORDER BY 1"),
    (
        "index lookups",
        "SET enable_seqscan = off; \
         SELECT count(*), sum((SELECT id FROM shop.items AS found WHERE found.name = items.name)) FROM shop.items",
    ),
];

/// A statement that is in progress in the cluster, and that the reference does not have yet.
pub(super) struct Sent {
    job: Job,
    statement: String,
}

impl StatementKind {
    /// The statements with this `number`, which is new each time.
    fn text(self, number: u32) -> String {
        match self {
            StatementKind::Rows => format!(
                "INSERT INTO shop.items SELECT n, 'Item-' || md5(n::text), {number} FROM generate_series({number}00, {number}49) n; \
                 UPDATE shop.items SET version = {number} WHERE id % 7 = {number} % 7; \
                 DELETE FROM shop.items WHERE id % 31 = {number} % 31"
            ),
            StatementKind::Schema => format!(
                "CREATE TABLE shop.t{number} AS SELECT n, repeat(md5(n::text), n) AS note FROM generate_series(1, 200) n; \
                 CREATE INDEX ON shop.t{number} (n DESC); \
                 CREATE VIEW shop.v{number} AS SELECT {number} AS number; \
                 CREATE FUNCTION shop.f{number}() RETURNS int LANGUAGE sql AS 'SELECT {number}'"
            ),
            StatementKind::Rewrite => format!(
                "TRUNCATE shop.rewritten; INSERT INTO shop.rewritten SELECT n, '{number}' FROM generate_series(1, 500) n"
            ),
            StatementKind::Role => format!(
                "CREATE ROLE shop_{number} LOGIN CONNECTION LIMIT {number} PASSWORD 'md5{number:032}' IN ROLE pg_monitor; \
                 ALTER ROLE shop_{number} SET shop.own = {number}; ALTER DATABASE postgres SET shop.shared = {number}; \
                 GRANT SELECT ON shop.items TO shop_{number}"
            ),
            StatementKind::Origin => format!("PERFORM pg_replication_origin_create('shop_{number}')"),
        }
    }
}

impl Life<'_> {
    /// Starts the reference, and creates the same schema there and on the new `primary`.
    pub(super) fn start_reference(&self, primary: &Node) -> Result<()> {
        let client = self.cluster.client();
        let programs = programs(self.plan.postgres)?.display().to_string();
        client.sh(&format!(
            "'{programs}/initdb' --no-sync -D reference
             options=\"-p 5434 -k $PGHOST -c listen_addresses= -c wal_level=logical -c fsync=off\"
             '{programs}/pg_ctl' start -D reference -l reference.log -o \"$options\""
        ))?;
        client.sql_in(REFERENCE, &SCHEMA)?;
        primary.sql_in("postgres", &SCHEMA)?;
        Ok(())
    }

    /// The connection string of an application, which finds the primary among all hosts.
    pub(super) fn application(&self) -> String {
        let hosts = self.machines.iter().take(HOSTS).map(|machine| machine.node.host.address());
        format!(
            "host={} dbname=postgres user=tenant password=tenant target_session_attrs=primary connect_timeout=2 \
             keepalives_idle=2 keepalives_interval=1 tcp_user_timeout=5000",
            Vec::from_iter(hosts).join(",")
        )
    }

    /// Sends `text` after a delay, until its commit is acknowledged. It takes effect only once.
    fn send(&self, text: impl Fn(u32) -> String, after_ms: u64) -> Result<Sent> {
        let number = self.statements.get() + 1;
        self.statements.set(number);
        let statement = format!(
            "DO $$ BEGIN INSERT INTO shop.applied VALUES ({number}) ON CONFLICT DO NOTHING; IF FOUND THEN {}; END IF; END $$",
            text(number)
        );
        let script = r#"sleep "$0"; until psql -Xq -d "$1" -c "$2"; do sleep 0.2; done"#;
        let delay = format!("{:.3}", after_ms as f64 / 1e3);
        let job =
            self.cluster.client().spawn(&["sh", "-c", script, &delay, &self.application(), &statement])?;
        Ok(Sent { job, statement })
    }

    pub(super) fn send_concurrent(&self, concurrent: Concurrent) -> Result<Sent> {
        let Concurrent { kind, after_ms } = concurrent;
        self.transcript.count(&"concurrent-statement");
        self.transcript.comment(&format!("after {after_ms} ms, an application sends the statement {kind:?}"));
        self.send(|number| kind.text(number), after_ms)
    }

    /// Waits until the cluster has acknowledged a statement, and runs it on the reference.
    pub(super) fn complete_statement(&self, sent: Sent) -> Result<()> {
        Oracle::Serves.judge(sent.job.wait(2 * PATIENCE).context("an application's statement"))?;
        self.cluster.client().sql_in(REFERENCE, &["SET ROLE tenant", &sent.statement]).map(drop)
    }

    /// Changes every kind of state before a step.
    pub(super) fn use_cluster(&self) -> Result<()> {
        use StatementKind::{Origin, Rewrite, Role, Rows, Schema};
        let text = |number| {
            let mut parts = [Rows, Schema, Rewrite, Role, Origin].map(|kind| kind.text(number)).to_vec();
            if self.plan.data.unlogged_table {
                parts.push(format!("INSERT INTO shop.cache VALUES ({number})"));
            }
            parts.join("; ")
        };
        self.complete_statement(self.send(text, 0)?)
    }

    /// Empties the unlogged table everywhere, after something that empties it in PostgreSQL too, or with the operator's consent.
    pub(super) fn give_up_unlogged_rows(&self) -> Result<()> {
        self.complete_statement(self.send(|_| "TRUNCATE shop.cache".to_owned(), 0)?)
    }

    /// A concurrent statement may be in progress, because none changes this table.
    pub(super) fn compare_unlogged_table(&self) -> Result<()> {
        let query = "SELECT count(*), sum(id) FROM shop.cache";
        let found = self.primary()?.sql(query)?;
        let expected = self.cluster.client().sql_in(REFERENCE, &[query])?;
        Oracle::Reference.judge(same_lines("unlogged table", &found, &expected))
    }

    /// Compares the cluster with the reference, while no statement is in progress.
    pub(super) fn compare_with_reference(&self) -> Result<()> {
        self.compare_unlogged_table()?;
        let client = self.cluster.client();
        let dump = self.dump(&client, REFERENCE)?;
        for node in self.members() {
            let compared = retry("it has the state of the reference", PATIENCE, || {
                same_lines("dump", &self.dump(&node, "dbname=postgres")?, &dump)?;
                for (name, query) in QUERIES {
                    same_lines(name, &node.sql(query)?, &client.sql_in(REFERENCE, &[query])?)?;
                }
                Ok(())
            });
            Oracle::Reference.judge(compared.with_context(|| node.name()))?;
        }
        Ok(())
    }

    /// A dump without its comments and its random key.
    fn dump(&self, host: &Shell, connection: &str) -> Result<String> {
        let program = programs(self.major)?.join("pg_dump").display().to_string();
        let text =
            host.run(&[&program, "--schema=shop", "--no-unlogged-table-data", "--dbname", connection])?;
        let is_stable = |line: &&str| !line.starts_with("--") && !line.contains("restrict ");
        Ok(text.lines().filter(is_stable).collect::<Vec<_>>().join("\n"))
    }
}

/// Compares two texts in any order of their lines, because that of rows depends on `VACUUM`.
fn same_lines(what: &str, found: &str, expected: &str) -> Result<()> {
    let found_lines: BTreeSet<&str> = found.lines().collect();
    let expected_lines: BTreeSet<&str> = expected.lines().collect();
    let missing: Vec<_> = expected_lines.difference(&found_lines).take(3).collect();
    let extra: Vec<_> = found_lines.difference(&expected_lines).take(3).collect();
    ensure!(missing.is_empty() && extra.is_empty(), "{what}: it lacks {missing:?}, and has {extra:?}");
    ensure!(found.lines().count() == expected.lines().count(), "{what}: a line is repeated or missing");
    Ok(())
}
