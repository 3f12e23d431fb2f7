//! Sends drawn logins, statements and cancel requests of several tenants through the pooled and the unpooled port, while roles,
//! settings, the schema and the primary change. The answers must agree. `PRIMACY_TEST_SEED` selects another sequence.
//!
//! No session relies on state that outlasts its transaction.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{check_writer, connect_idle, start, switch_over};
use crate::application::{LOGIN, PoolerHost};
use crate::cases::harness::{Cluster, Node, TIMEOUT};
use crate::random::Random;

const ROUNDS: usize = 30;
const SESSIONS_PER_ROUND: usize = 3;

/// The time that a change gets to reach the pooler on a busy machine.
const SETTLING: Duration = Duration::from_secs(2);

const TENANTS: [&str; 3] = ["ann", "bob", "Zoë O'Neil"];
const DATABASES: [&str; 2] = ["postgres", "the shop"];

const SETTINGS: [&str; 10] = [
    "TimeZone = 'Asia/Tokyo'",
    "TimeZone = DEFAULT",
    "DateStyle = 'German'",
    "IntervalStyle = 'iso_8601'",
    "search_path = other, public",
    "search_path = DEFAULT",
    "default_transaction_read_only = on",
    "default_transaction_read_only = DEFAULT",
    "statement_timeout = '77s'",
    "extra_float_digits = -3",
];

/// Every session begins with these.
const SURVEY: [&str; 2] = [
    r"\echo :SERVER_VERSION_NUM :ENCODING",
    "SELECT current_user, current_database(), host(inet_server_addr()), timestamptz '2030-01-01 00:00+00', interval '1 day', pi(),
            current_setting('search_path'), current_setting('statement_timeout'), current_setting('transaction_read_only')",
];

const STATEMENTS: [&[&str]; 6] = [
    &["TABLE orders"],
    &["BEGIN", "INSERT INTO orders (id) VALUES (2) RETURNING *", "ROLLBACK"],
    &["BEGIN", "SET LOCAL TimeZone = 'America/Lima'", "SHOW TimeZone", "COMMIT", "SHOW TimeZone"],
    &["SET DateStyle = 'SQL, DMY'", "SELECT date '2030-02-01'"],
    &["SELECT 1 / 0", "SELECT 'after an error'"],
    &["COPY orders TO STDOUT"],
];

struct Comparison<'a> {
    cluster: &'a Cluster,
    host: PoolerHost,
    primary: Node,
    random: Random,
    passwords: BTreeMap<&'static str, String>,
}

pub(super) fn with_the_unpooled_port(cluster: &Cluster) -> Result<()> {
    let seed =
        std::env::var("PRIMACY_TEST_SEED").map_or(Ok(1), |text| text.parse()).context("PRIMACY_TEST_SEED")?;
    let [primary, _] = start::<2>(cluster, None)?;
    primary.sql(r#"CREATE DATABASE "the shop""#)?;
    for tenant in TENANTS {
        primary.sql(&format!(r#"CREATE ROLE "{tenant}" LOGIN PASSWORD 'app'"#))?;
    }
    for database in DATABASES {
        let schema = format!(
            r#"CREATE TABLE orders AS SELECT 1 AS id; GRANT ALL ON orders TO PUBLIC; GRANT CONNECT ON DATABASE "{database}" TO app"#
        );
        primary.sql_in(&format!("dbname='{database}'"), &[&schema])?;
    }
    let host = PoolerHost::start(cluster, cluster.client(), &primary)?;
    // These clients share the databases with the tenants, and no change may fail one of their requests.
    let mut bystanders = Vec::new();
    let mut idle = Vec::new();
    for database in DATABASES {
        let login = format!("dbname='{database}'");
        bystanders.push(host.spawn_pgbench(&login, "-c8 -R100 -Mprepared", "SELECT 1;")?);
        idle.push(connect_idle(&host, &login)?);
    }
    let passwords = TENANTS.map(|tenant| (tenant, "app".to_owned())).into();
    let mut comparison = Comparison { cluster, host, primary, random: Random::new(seed, 0), passwords };
    for round in 0..ROUNDS {
        comparison.round(round).with_context(|| format!("seed {seed}, round {round}"))?;
        bystanders.iter_mut().try_for_each(check_writer)?;
    }
    Ok(())
}

impl Comparison<'_> {
    fn draw<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.random.between(0, items.len() as u64) as usize]
    }

    /// The changed tenant has a session just before the change, so that the pooler has state that can become outdated.
    fn round(&mut self, number: usize) -> Result<()> {
        let tenant = self.draw(&TENANTS);
        let database = self.draw(&DATABASES);
        self.compare_session(tenant, database)?;
        self.compare_prepared(tenant, database)?;
        self.change(number, tenant, database)?;
        sleep(SETTLING);
        self.compare_session(tenant, database)?;
        self.compare_prepared(tenant, database)?;
        for _ in 1..SESSIONS_PER_ROUND {
            let tenant = self.draw(&TENANTS);
            let database = self.draw(&DATABASES);
            self.compare_session(tenant, database)?;
        }
        if self.random.percent(20) {
            self.compare_cancel(tenant, database)?;
        }
        Ok(())
    }

    fn change(&mut self, round: usize, tenant: &'static str, database: &str) -> Result<()> {
        let setting = self.draw(&SETTINGS);
        let statement = match self.random.between(0, 14) {
            0 | 1 => format!(r#"ALTER ROLE "{tenant}" SET {setting}"#),
            2 => format!(r#"ALTER ROLE "{tenant}" IN DATABASE "{database}" SET {setting}"#),
            3 => format!(r#"ALTER DATABASE "{database}" SET {setting}"#),
            4 => {
                self.passwords.insert(tenant, format!("p{round}"));
                format!(r#"ALTER ROLE "{tenant}" PASSWORD 'p{round}'"#)
            }
            5 => format!(
                r#"ALTER ROLE "{tenant}" {}"#,
                self.draw(&["LOGIN", "NOLOGIN", "VALID UNTIL '2000-01-01'"])
            ),
            6 | 12 | 13 => format!(
                r#"ALTER ROLE "{tenant}" LOGIN VALID UNTIL 'infinity'; GRANT CONNECT ON DATABASE "{database}" TO PUBLIC"#
            ),
            7 => format!(r#"REVOKE CONNECT ON DATABASE "{database}" FROM PUBLIC"#),
            8 => {
                self.passwords.insert(tenant, "app".to_owned());
                format!(r#"DROP ROLE "{tenant}"; CREATE ROLE "{tenant}" LOGIN PASSWORD 'app'"#)
            }
            9 => format!("ALTER TABLE public.orders ADD c{round} int DEFAULT {round}"),
            10 => {
                println!("  a switchover");
                self.primary = switch_over(self.cluster)?;
                return Ok(());
            }
            _ => {
                println!("  a new process of the proxy");
                return self.host.hand_over("USR2");
            }
        };
        println!("  {statement}");
        self.primary.sql_in(
            &format!("dbname='{database}'"),
            &["SET default_transaction_read_only = off", &statement],
        )?;
        if statement.starts_with("ALTER TABLE") {
            self.primary.cli(&["reconnect-poolers"])?.checked()?;
        }
        Ok(())
    }

    fn compare_session(&mut self, tenant: &str, database: &str) -> Result<()> {
        let statements = [&SURVEY[..], self.draw(&STATEMENTS)].concat();
        let mut words = vec!["psql", "-XAtw"];
        words.extend(statements.iter().flat_map(|statement| ["-c", statement]));
        let password = if self.random.percent(10) { "wrong" } else { &self.passwords[tenant] };
        self.compare(&words, &login(tenant, database, password))
    }

    fn compare_prepared(&self, tenant: &str, database: &str) -> Result<()> {
        let script = format!(
            r#"echo 'TABLE public.orders' | env {LOGIN} pgbench -n -M prepared -t2 -f - "$0" 2>&1 | grep -E 'processed|error'"#
        );
        self.compare(&["sh", "-c", &script], &login(tenant, database, &self.passwords[tenant]))
    }

    fn compare_cancel(&self, tenant: &str, database: &str) -> Result<()> {
        let words = ["timeout", "--foreground", "-sINT", "2", "psql", "-XAtw", "-c", "SELECT pg_sleep(50)"];
        self.compare(&words, &login(tenant, database, &self.passwords[tenant]))
    }

    /// Runs the program with each port's connection string as its last argument.
    fn compare(&self, words: &[&str], login: &str) -> Result<()> {
        let answer = |route: &str| {
            let conninfo = format!("{route} {login}");
            let text = self.host.shell.spawn(&[words, &[&conninfo]].concat())?.wait(TIMEOUT)?.text;
            // The text of a refusal names the port, and PgBouncer words its own differently.
            anyhow::Ok(if text.contains("connection to server at") {
                "the login is refused".to_owned()
            } else {
                text
            })
        };
        let pooled = answer(&self.host.pooled.libpq)?;
        let unpooled = answer(&self.host.unpooled.libpq)?;
        ensure!(pooled == unpooled, "{login}: {words:?}\npooled:\n{pooled}\nunpooled:\n{unpooled}");
        Ok(())
    }
}

fn login(tenant: &str, database: &str, password: &str) -> String {
    format!("user='{}' dbname='{database}' password={password}", tenant.replace('\'', r"\'"))
}
