//! Changes of roles, databases, settings and the schema, while pooled clients are connected.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{check_writer, connect_idle, start};
use crate::application::{LOGIN, PoolerHost};
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};

const TENANT: &str = "user=tenant dbname=shop";

/// A change, a query of a new client, and a part of its result or error.
const CHANGES: [(&str, &str, &str); 10] = [
    ("ALTER ROLE tenant SET TimeZone = 'Asia/Tokyo'", "SHOW TimeZone", "Asia/Tokyo"),
    ("ALTER DATABASE shop SET work_mem = '9MB'", "SHOW work_mem", "9MB"),
    (
        "ALTER ROLE tenant IN DATABASE shop SET default_transaction_read_only = on",
        "SHOW transaction_read_only",
        "on",
    ),
    ("ALTER ROLE tenant IN DATABASE shop RESET ALL", "SHOW transaction_read_only", "off"),
    ("REVOKE CONNECT ON DATABASE shop FROM PUBLIC", "SELECT 'admitted'", "permission denied"),
    (
        "CREATE ROLE staff ROLE tenant; GRANT CONNECT ON DATABASE shop TO staff",
        "SELECT 'admitted'",
        "admitted",
    ),
    ("REVOKE staff FROM tenant", "SELECT 'admitted'", "permission denied"),
    ("GRANT staff TO tenant", "SELECT 'admitted'", "admitted"),
    ("CREATE ROLE owner ROLE staff; ALTER ROLE tenant SET role = owner", "SELECT 'is ' || user", "is owner"),
    ("REVOKE owner FROM staff", "SELECT 'is ' || user", "is tenant"),
];

pub(super) fn reach_new_clients(cluster: &Cluster) -> Result<()> {
    let [member] = start::<1>(cluster, None)?;
    member.sql_in("postgres", &["CREATE ROLE tenant LOGIN PASSWORD 'app'", "CREATE DATABASE shop"])?;
    let host = PoolerHost::start(cluster, cluster.client(), &member)?;
    let mut writer = host.spawn_writer()?;
    let idle = connect_idle(&host, TENANT)?;
    let sessions = "SELECT min(backend_start) FROM pg_stat_activity WHERE usename = 'app'";
    wait_until("the writer has a session", TIMEOUT, || Ok(!member.sql(sessions)?.is_empty()))?;
    let before = member.sql(sessions)?;
    for (change, query, expected) in CHANGES {
        member.sql(change)?;
        wait_for_answer(&host, query, expected)?;
        // The leader polls, and would miss a change that the next one undoes at once.
        sleep(Duration::from_secs(1));
    }
    ensure!(member.sql(sessions)? == before, "the sessions of another database were replaced");
    member.sql_in("postgres", &["ALTER SYSTEM SET IntervalStyle = iso_8601", "SELECT pg_reload_conf()"])?;
    wait_for_answer(&host, "SHOW IntervalStyle", "iso_8601")?;

    println!("  a role stores a verifier that PgBouncer cannot read");
    member.sql(
        "CREATE ROLE long LOGIN; CREATE ROLE later LOGIN PASSWORD 'app';
         UPDATE pg_authid SET rolpassword = 'SCRAM-SHA-256$4096:' || repeat('A', 80000) WHERE rolname = 'long'",
    )?;
    wait_until("another role logs in", TIMEOUT, || host.sql("user=later", "SELECT 1").map(|_| true))?;

    check_migration(&host, &member)?;

    println!("  a database without clients can be dropped");
    host.sql(TENANT, "SELECT 1")?;
    host.shell.sh("pkill -x psql")?;
    idle.wait(TIMEOUT)?;
    member.sql("DROP DATABASE shop")?;
    check_writer(&mut writer)
}

fn wait_for_answer(host: &PoolerHost, query: &str, expected: &str) -> Result<()> {
    wait_until(&format!("a new client gets {expected:?} for {query}"), TIMEOUT, || {
        let answer = host.spawn_sql(TENANT, &[query])?.wait(TIMEOUT)?.text;
        ensure!(answer.contains(expected), "{answer}");
        Ok(true)
    })
}

fn check_migration(host: &PoolerHost, member: &Node) -> Result<()> {
    println!("  a migration changes the result of a prepared statement");
    member.sql_in("shop", &["CREATE TABLE orders (id int); GRANT ALL ON orders TO tenant"])?;
    let command = format!(
        "echo 'TABLE orders' | env {LOGIN} pgbench -n -M prepared -t1 -f - '{} {TENANT}'",
        host.pooled.libpq
    );
    let prepared = || host.shell.try_run(&["sh", "-c", &command]);
    prepared()?.checked()?;
    member.sql_in("shop", &["ALTER TABLE orders ADD note text"])?;
    let outdated = prepared()?.text;
    ensure!(outdated.contains("cached plan must not change result type"), "{outdated}");
    let confirmed = member.cli(&["reconnect-poolers"])?.checked()?;
    ensure!(
        confirmed.contains(":5003: reconnected") && confirmed.contains(":5004: reconnected"),
        "{confirmed}"
    );
    prepared()?.checked()?;
    member.sql_in("shop", &["ALTER TABLE orders ADD price int"])?;
    host.proxy.signal("HUP")?;
    wait_until("a reload repairs the statement", TIMEOUT, || Ok(prepared()?.success))
}
