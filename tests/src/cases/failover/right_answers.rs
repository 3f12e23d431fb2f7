//! Cases in which a member would give wrong or outdated answers, and must not be asked.

use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::deployment::refused;
use crate::network::Rule;

pub(crate) const CASES: &[Case] = &[
    Case::quick("reordered-collation", reordered_collation),
    Case::quick("stale-standby", stale_standby),
    Case::full("corrupt-standby", corrupt_standby),
    Case::full("replaced-primary-reads", replaced_primary_reads),
    Case::full("started-by-hand", started_by_hand),
    Case::full("rest-from-another-host", rest_from_another_host),
];

/// The indexes are too large to be verified in passing, so the unique one is rebuilt and the other one is invalidated first.
const NAMES: &str = "CREATE COLLATION local (provider = icu, locale = 'de'); \
    CREATE TABLE names (name text COLLATE local PRIMARY KEY, alias text COLLATE local); \
    INSERT INTO names SELECT letter || n, letter || n \
      FROM unnest(ARRAY['a', chr(228), 'z']) letter, generate_series(1, 70000) n; \
    CREATE INDEX aliases ON names (alias)";

/// Swedish sorts `ä` after `z`. The catalog then looks as it does after an update of the library.
const REORDER: &str = "UPDATE pg_collation SET collversion = '1', LOCALE = 'sv' WHERE collname = 'local'";

/// No client sees an index in the old order.
fn reordered_collation(cluster: &Cluster) -> Result<()> {
    cluster.configure(json!({"bootstrap": {"initdb": [{"encoding": "UTF8"}, {"locale": "C.UTF-8"}]}}));
    let [node] = cluster.start()?;
    node.sql(NAMES)?;
    node.sql("CREATE USER app; GRANT ALL ON names TO app")?;
    let column = node.sql(
        "SELECT string_agg(attname, ' = ''sv'', ') FROM pg_attribute \
          WHERE attrelid = 'pg_collation'::regclass AND attname IN ('colliculocale', 'colllocale')",
    )?;
    let column = if column.is_empty() { "collctype = 'sv', collcollate" } else { &column };
    node.sql(&REORDER.replace("LOCALE", column))?;
    node.crash()?;
    node.start()?;

    let conninfo = format!(
        "host={} user=app dbname=postgres target_session_attrs=read-write options=-cclient_min_messages=error",
        node.host.address()
    );
    let lookups = [
        "SELECT count(*) FROM generate_series(1, 1000) n WHERE (SELECT true FROM names WHERE name = chr(228) || n)",
        "SELECT count(*) FROM names WHERE alias = chr(228) || '500'",
    ];
    let mut answer = String::new();
    wait_until("a client is admitted", TIMEOUT, || {
        answer = cluster.client().sql_in(&conninfo, &lookups)?;
        Ok(true)
    })?;
    ensure!(answer == "1000\n1", "the indexes have found {answer}");
    node.sql("ALTER ROLE postgres SET client_min_messages = error")?;
    let is_current =
        "SELECT collversion = pg_collation_actual_version(oid) FROM pg_collation WHERE collname = 'local'";
    node.wait_sql(is_current, "t")?;
    let valid =
        node.sql("SELECT bool_and(indisvalid), count(*) FROM pg_index WHERE indrelid = 'names'::regclass")?;
    ensure!(valid == "t|2", "the indexes are {valid}");
    Ok(())
}

/// One commit that is not replayed ends the reads, however few bytes it has.
fn stale_standby(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = cluster.start()?;
    standby.wait_ok("/replica")?;
    standby.sql("SELECT pg_wal_replay_pause()")?;
    primary.sql("CREATE TABLE t ()")?;
    let committed = Instant::now();
    let mut last_offered = committed;
    wait_until("the standby gets no reads", TIMEOUT, || {
        let asked = Instant::now();
        let is_offered = standby.is_ok("/replica");
        last_offered = if is_offered { asked } else { last_offered };
        Ok(!is_offered)
    })?;
    ensure!(
        last_offered - committed < Duration::from_secs(12),
        "it was offered for {:?}",
        last_offered - committed
    );
    standby.sql("SELECT pg_wal_replay_resume()")?;
    standby.wait_ok("/replica")
}

/// Damages the first page of the table `t`, which `node` has.
pub(crate) fn damage_page(node: &Node) -> Result<()> {
    let file = node.data().join(node.sql("SELECT pg_relation_filepath('t')")?);
    node.sql("CHECKPOINT")?;
    Ok(std::fs::File::options().write(true).open(file)?.write_all_at(b"corrupted", 8_000)?)
}

fn corrupt_standby(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [primary, damaged, intact] = cluster.start()?;
    cluster.wait_electable(&[&damaged, &intact])?;
    primary.sql_in(
        "postgres",
        &["CREATE TABLE t AS SELECT generate_series(1, 1000)", "VACUUM FREEZE t", "CHECKPOINT"],
    )?;
    damaged.wait_sql("SELECT count(*) FROM t", "1000")?;
    damage_page(&damaged)?;
    damaged.cli(&["restart", "lab", &damaged.name(), "--force"])?.checked()?;
    wait_until("PostgreSQL reads the page", TIMEOUT, || {
        Ok(damaged.try_run(&["psql", "-c", "SELECT count(*) FROM t"])?.text.contains("invalid page"))
    })?;
    wait_until("the standby gets no reads", TIMEOUT, || {
        Ok(primary.get("/cluster")?.text.contains("corrupt_pages"))
    })?;
    ensure!(!damaged.is_ok("/replica") && intact.is_ok("/replica"));
    primary.crash()?;
    intact.wait_ok("/primary")?;
    intact.wait_sql("SELECT count(*) FROM t", "1000")
}

/// A client that still reaches the old primary gets no answer once the successor has committed.
fn replaced_primary_reads(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    cluster.dcs(json!({"ttl": 30}));
    let [primary, first, second] = cluster.start()?;
    cluster.wait_electable(&[&first, &second])?;
    cluster.lab().set_rules(Rule::isolate(primary.host))?;
    wait_until("a standby is promoted", TIMEOUT, || Ok(first.is_ok("/primary") || second.is_ok("/primary")))?;
    ensure!(!primary.try_run(&["pg_isready", "--timeout=1"])?.success, "the old primary answers");
    Ok(())
}

fn started_by_hand(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.start()?;
    node.stop()?;
    node.sh("pg_ctl start -D data -l manual.log")?;
    let over_tcp =
        cluster.client().sql_in(&format!("host={} user=postgres", node.host.address()), &["SELECT 1"]);
    ensure!(over_tcp.is_err(), "a server without its agent accepts TCP clients");
    ensure!(node.sql("SELECT 1")? == "1");
    node.sh("pg_ctl stop -D data").map(drop)
}

/// Without authentication, only the members' hosts can change something or read secrets.
fn rest_from_another_host(cluster: &Cluster) -> Result<()> {
    cluster.configure(json!({"restapi": {"authentication": null, "allowlist": null}}));
    cluster.dcs(json!({"postgresql": {"parameters": {"archive_command": "KEY=CANARY true"}}}));
    let [primary, standby] = cluster.start()?;
    let url = |path: &str| format!("http://{}:8008{path}", standby.host.address());
    let reload = ["curl", "-sS", "--fail-with-body", "--noproxy", "*", "-X", "POST", &url("/reload")];
    refused(cluster.client().try_run(&reload)?, "403")?;
    primary.run(&reload)?;
    let config = cluster.client().run(&["curl", "-sS", "--noproxy", "*", &url("/config")])?;
    ensure!(config.contains("archive_command") && !config.contains("CANARY"), "{config}");
    Ok(())
}
