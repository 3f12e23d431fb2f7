//! The case for `primacy.warm_standbys`.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, wait_until};

pub(crate) const CASES: &[Case] = &[Case::full("warm-standbys", warm_standbys)];

/// The cached percentage from which a table is warm. The kernel may reclaim single pages at any time.
const WARM: u64 = 90;

const OBJECTS: &str =
    "SELECT (SELECT count(*) FROM pg_proc), (SELECT count(*) FROM pg_namespace), is_called FROM fired";

/// Creates tables of 16 MB, of which only `hot` is in the buffers, and an event trigger whose effect survives a rollback.
fn fill(primary: &Node) -> Result<()> {
    let rows = "AS SELECT repeat('x', 1000) FROM generate_series(1, 14000)";
    primary.sql_in(
        "postgres",
        &[
            "CREATE TABLESPACE other LOCATION ''",
            &format!("CREATE TABLE hot TABLESPACE other {rows}; CREATE TABLE cold {rows}"),
            "CREATE UNLOGGED TABLE unlogged AS SELECT 1; CREATE SEQUENCE fired",
            "CREATE FUNCTION fire() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN PERFORM nextval('public.fired'); END$$",
            "CREATE EVENT TRIGGER fire ON ddl_command_start EXECUTE FUNCTION fire()",
            "VACUUM FREEZE",
        ],
    )?;
    primary.cli(&["restart", "--force", &primary.name()])?.checked()?;
    primary.wait_ok("/primary")?;
    primary.sql("SELECT count(*) FROM hot, unlogged").map(drop)
}

fn file(node: &Node, table: &str) -> Result<String> {
    Ok(node.data().join(node.sql(&format!("SELECT pg_relation_filepath('{table}')"))?).display().to_string())
}

fn cached_percent(node: &Node, table: &str) -> Result<u64> {
    let sizes = format!("fincore --bytes --noheadings --output RES,SIZE {}", file(node, table)?);
    Ok(node.sh(&format!("set -- $({sizes}); echo $((100 * $1 / $2))"))?.trim().parse()?)
}

fn evict(node: &Node) -> Result<()> {
    node.sql("CHECKPOINT")?;
    for table in ["hot", "cold"] {
        node.sh(&format!("sync {0} && dd if={0} iflag=nocache count=0", file(node, table)?))?;
    }
    Ok(())
}

fn set(node: &Node, setting: &str) -> Result<()> {
    node.cli(&["edit-config", "--force", "--set", setting])?.checked().map(drop)
}

fn wait_warm(node: &Node, table: &str, seconds: u64) -> Result<()> {
    wait_until(&format!("{} has cached {table}", node.name()), seconds, || {
        Ok(cached_percent(node, table)? >= WARM)
    })
}

/// A candidate loads the hot pages routinely, before a switchover and after a failover, and leaves no trace on the primary.
fn warm_standbys(cluster: &Cluster) -> Result<()> {
    cluster.parameters(json!({"shared_buffers": "128MB", "autovacuum": "off", "log_statement": "ddl"}));
    cluster.parameters(json!({"allow_in_place_tablespaces": "on"}));
    cluster.dcs(json!({"primacy": {"expendable_unlogged_tables": true}}));
    cluster.nodes::<3>()[2].configure(json!({"tags": {"nofailover": true}}));
    let [first, second, excluded] = cluster.start()?;
    fill(&first)?;
    let (objects, end) = (first.sql(OBJECTS)?, first.sql("SELECT pg_current_wal_flush_lsn()")?);
    for standby in [&second, &excluded] {
        standby.wait_sql(&format!("SELECT pg_last_wal_replay_lsn() >= '{end}'"), "t")?;
        evict(standby)?;
    }
    ensure!(
        first.get("/warming")?.code == 204 && cached_percent(&second, "hot")? == 0,
        "warming is on by default"
    );

    set(&first, "primacy.warm_standbys=true")?;
    wait_warm(&second, "hot", TIMEOUT)?;
    ensure!(cached_percent(&second, "cold")? == 0, "unused pages were loaded");
    ensure!(cached_percent(&excluded, "hot")? == 0, "a member that is no candidate was warmed");
    ensure!(
        first.sql(OBJECTS)? == objects && !first.postgres_log().contains("pg_buffercache"),
        "the survey left a trace"
    );
    let snapshot = first.sql("SELECT pg_current_snapshot()")?;
    sleep(Duration::from_secs(2));
    ensure!(first.get("/warming?fresh")?.code == 200);
    ensure!(first.sql("SELECT pg_current_snapshot()")? == snapshot, "an idle primary repeated the survey");

    // At this rate, a routine round would take half a minute. Only a new list has the second table.
    set(&first, "primacy.warm_rate_mb=1")?;
    let allocations = first.sql("SELECT pg_stat_get_buf_alloc()")?;
    first.sql("SELECT count(*) FROM cold")?;
    first.wait_sql(&format!("SELECT pg_stat_get_buf_alloc() > {allocations} + 1500"), "t")?;
    cluster.switchover(&first, &second)?;
    ensure!(cached_percent(&second, "cold")? >= WARM, "the switchover did not warm its candidate");

    second.sql("SELECT count(*) FROM hot")?;
    cluster.wait_healthy()?;
    cluster.wait_electable(&[&first])?;
    evict(&first)?;
    wait_until("a routine round begins", TIMEOUT, || Ok(cached_percent(&first, "hot")? > 0))?;
    sleep(Duration::from_secs(1));
    ensure!(cached_percent(&first, "hot")? < WARM, "the rate is not limited");
    second.crash()?;
    first.wait_ok("/primary")?;
    wait_warm(&first, "hot", 5)?;
    ensure!(first.get("/metrics")?.text.contains("primacy_warming_read_bytes_total"));
    Ok(())
}
