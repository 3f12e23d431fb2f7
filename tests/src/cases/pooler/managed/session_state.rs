//! What one pooled client leaves in a server session, and what the next one finds there.

use anyhow::{Result, ensure};

use super::{connect_idle, start};
use crate::application::PoolerHost;
use crate::cases::harness::{Cluster, TIMEOUT};

/// A statement that leaves state, and a condition that holds without it.
const STATES: [(&str, &str); 8] = [
    ("SET app.tenant = 'acme'", "coalesce(current_setting('app.tenant', true), '') = ''"),
    ("SET default_transaction_read_only = on", "current_setting('transaction_read_only') = 'off'"),
    ("SET ROLE tenant", "current_user = 'app'"),
    ("CREATE TEMP TABLE private ()", "to_regclass('private') IS NULL"),
    ("SELECT pg_advisory_lock(1)", "NOT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory')"),
    ("LISTEN news", "NOT EXISTS (SELECT pg_listening_channels())"),
    ("DECLARE held CURSOR WITH HOLD FOR SELECT 1", "NOT EXISTS (TABLE pg_cursors)"),
    ("SELECT nextval('counter')", "NOT has_currval()"),
];

const SCHEMA: &str = "CREATE ROLE tenant; GRANT tenant TO app; CREATE SEQUENCE counter; GRANT ALL ON counter TO app;
    CREATE FUNCTION has_currval() RETURNS bool LANGUAGE plpgsql AS
        'BEGIN RETURN currval(''counter'') > 0; EXCEPTION WHEN object_not_in_prerequisite_state THEN RETURN false; END'";

pub(crate) fn ends_with_the_transaction(cluster: &Cluster) -> Result<()> {
    let [member] = start::<1>(cluster, None)?;
    member.sql(SCHEMA)?;
    let mut host = PoolerHost::start(cluster, cluster.client(), &member)?;
    host.restart_with("settings: {default_pool_size: 1}")?;
    let _idle = connect_idle(&host, "")?;
    let session = host.sql("", "SELECT pg_backend_pid()")?;
    for (statement, is_absent) in STATES {
        host.sql("", statement)?;
        ensure!(host.sql("", &format!("SELECT {is_absent}"))? == "t", "the next client sees {statement}");
    }
    let zone =
        host.spawn_sql("", &["SET TimeZone = 'Asia/Tokyo'", "SHOW TimeZone"])?.wait(TIMEOUT)?.checked()?;
    ensure!(zone == "Asia/Tokyo", "a client has lost its time zone");
    ensure!(host.sql("", "SHOW TimeZone")? != zone, "the next client has that time zone");
    check_prepared_statements(&host)?;
    ensure!(host.sql("", "SELECT pg_backend_pid()")? == session, "the server session was not reused");
    host.sql("", "PREPARE private AS SELECT 1")?;
    let prepared = host.sql("", "SELECT count(*) FROM pg_prepared_statements WHERE from_sql")?;
    ensure!(prepared == "0", "the next client sees PREPARE");
    check_search_path(&host)
}

/// A path from the connection string applies to each of its client's transactions, and to no other client.
fn check_search_path(host: &PoolerHost) -> Result<()> {
    let show = "SHOW search_path";
    let default = host.sql("", show)?;
    let own = host.spawn_sql("options=-csearch_path=shop", &[show, show, show])?.wait(TIMEOUT)?.checked()?;
    ensure!(own == "shop\nshop\nshop", "a client has lost its search_path: {own}");
    ensure!(host.sql("", show)? == default, "the next client has that search_path");
    Ok(())
}

/// Two clients run a statement that the server has prepared once.
fn check_prepared_statements(host: &PoolerHost) -> Result<()> {
    host.shell.sh(&format!(
        "echo 'SELECT 42' > prepared.sql; pgbench -n -M prepared -c2 -t10 -f prepared.sql '{} dbname=postgres user=app password=app'",
        host.pooled.libpq
    ))?;
    let runs = host.sql("", "SELECT sum(generic_plans + custom_plans) FROM pg_prepared_statements")?;
    ensure!(runs == "20", "the prepared statement has run {runs:?} times");
    Ok(())
}
