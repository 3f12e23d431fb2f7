//! Upgrades that are refused, that fail, or that lose a host.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::fixture::{
    NEW, UPGRADE_TIMEOUT, await_stage, check, is_linked, new_programs, remove, spawn, start, upgrade,
};
use crate::cases::backup::fixture::as_root;
use crate::cases::harness::{Cluster, Node, Signal, TIMEOUT, Target, wait_for, wait_until};
use crate::cluster::deployment::refused;
use crate::system::postgres;

/// The beginning of what an agent logs when it sees each stage.
const STAGES: [&str; 8] = [
    "checking",
    "creating",
    "stopping",
    "running pg_upgrade",
    "linking",
    "switched",
    "promoting",
    "waiting for the first commit",
];

/// A column type that `pg_upgrade` rejects.
const FAILS_CHECK: &str = "CREATE TABLE obstacle (p regproc)";

/// A view on a column that PostgreSQL 18 lacks, which `pg_upgrade --check` does not notice.
const FAILS_RESTORE: &str = "CREATE VIEW obstacle AS SELECT attcacheoff FROM pg_attribute";

const SUBSCRIPTIONS: &str = "DO $$ BEGIN FOR n IN 1..11 LOOP \
    EXECUTE format('CREATE SUBSCRIPTION s%s CONNECTION %L PUBLICATION p WITH (connect = false, slot_name = NONE)', n, 'port=1'); END LOOP; END $$";
const NO_SUBSCRIPTIONS: &str =
    "DO $$ BEGIN FOR n IN 1..11 LOOP EXECUTE 'DROP SUBSCRIPTION s' || n; END LOOP; END $$";

/// Each mistake gets an error that names it, while the primary keeps running.
pub(super) fn mistakes(cluster: &Cluster) -> Result<()> {
    let (ledger, nodes) = start::<2>(cluster)?;
    let ([a, b], old) = (&nodes, postgres::major()?);
    let postmaster = a.processes()?.postmaster;
    for (version, error) in
        [(old.to_string(), "only to a later major version"), ("13".to_owned(), "is not supported")]
    {
        refused(a.cli(&["upgrade-postgres", "--to", &version, "--force"])?, error)?;
    }
    refused(
        a.cli(&["upgrade-postgres", "--to", "19", "--bin-dir", "/opt", "--force"])?,
        "PostgreSQL 19 is in none of /opt",
    )?;
    refused(upgrade(a, &["--no-rehearsal"])?, "pass --force")?;

    let attempts = [
        (FAILS_CHECK, "public.obstacle.p", "DROP TABLE obstacle"),
        (FAILS_RESTORE, "VIEW obstacle", "DROP VIEW obstacle"),
        (
            "CREATE DATABASE closed ALLOW_CONNECTIONS false",
            "the database closed accepts no connections",
            "DROP DATABASE closed",
        ),
        (
            "ALTER DATABASE template0 ALLOW_CONNECTIONS true",
            "template0 accepts connections",
            "ALTER DATABASE template0 ALLOW_CONNECTIONS false",
        ),
        (
            "ALTER ROLE app SET session_preload_libraries = absent",
            "lacks the library absent",
            "ALTER ROLE app RESET ALL",
        ),
        (
            "ALTER SYSTEM SET shared_preload_libraries = absent",
            "PostgreSQL 18 does not start",
            "ALTER SYSTEM RESET shared_preload_libraries",
        ),
        (SUBSCRIPTIONS, "edit-config -p max_active_replication_origins=11", NO_SUBSCRIPTIONS),
        (
            "SELECT pg_replication_origin_create('mine')",
            "origins that you have created (mine)",
            "SELECT pg_replication_origin_drop('mine')",
        ),
        (
            "ALTER SYSTEM SET db_user_namespace = off",
            "db_user_namespace",
            "ALTER SYSTEM RESET db_user_namespace",
        ),
    ];
    // PostgreSQL 17 has removed that parameter.
    for (statement, error, remedy) in &attempts[..attempts.len() - usize::from(old >= 17)] {
        a.sql(statement)?;
        refused(upgrade(b, &["--force"])?, error)?;
        a.sql(remedy)?;
    }

    println!("  the standby lacks an extension");
    a.sql("CREATE EXTENSION pg_trgm")?;
    let control = format!("$({}/pg_config --sharedir)/extension", new_programs()?);
    let hide =
        "cp -r $1 /dev/shm/extension; rm /dev/shm/extension/pg_trgm*; mount --bind /dev/shm/extension $1";
    as_root(b, &format!("set -- {control}; {hide}"))?;
    refused(upgrade(a, &["--force"])?, "h2: PostgreSQL 18 lacks the extension pg_trgm")?;
    as_root(b, &format!("umount {control}"))?;

    a.cli(&["edit-config", "--force", "-p", "max_active_replication_origins=11"])?.checked()?;
    a.sql(SUBSCRIPTIONS)?;
    b.stop()?;
    refused(upgrade(a, &["--force"])?, "h2 is not running")?;
    b.start()?;
    cluster.wait_healthy()?;
    let output = upgrade(b, &["--check"])?.checked()?;
    ensure!(output.contains("expect writes to pause") && output.contains("can be upgraded"), "{output}");
    ensure!(a.processes()?.postmaster == postmaster, "a refusal has stopped the primary");
    check(cluster, &ledger, &nodes, old).map(drop)
}

/// Failures after the primary has stopped return to the old version. A later attempt succeeds.
pub(crate) fn late_failures(cluster: &Cluster) -> Result<()> {
    let (ledger, nodes) = start::<2>(cluster)?;
    let old = postgres::major()?;
    let writer = ledger.keep_writing(&[&nodes[0], &nodes[1]])?;
    let roles = || {
        let primary = cluster.wait_healthy()?;
        let standby = nodes.iter().find(|node| **node != primary).context("no standby")?;
        cluster.wait_electable(&[standby]).map(|()| (primary, standby))
    };
    let options = ["--force", "--no-rehearsal"];

    nodes[0].sql(FAILS_RESTORE)?;
    refused(upgrade(&nodes[0], &options)?, "continues on the old version")?;
    let (primary, standby) = roles()?;
    ensure!(primary == nodes[0], "the abort has moved the primary");
    primary.sql("DROP VIEW obstacle")?;

    println!("  the only synchronous standby does not replay");
    standby.sql("SELECT pg_wal_replay_pause()")?;
    refused(upgrade(&primary, &options)?, "0 of the 1 synchronous standbys")?;
    standby.sql("SELECT pg_wal_replay_resume()")?;

    println!("  the manifest has a path outside the data directory");
    let (primary, standby) = roles()?;
    let (offset, command) = (primary.log().len(), spawn(&primary, &options)?);
    await_stage(&primary, offset, "running pg_upgrade")?;
    standby.signal(&[Target::Agent], Signal::Stop)?;
    await_stage(&primary, offset, "linking")?;
    primary.sh(r#"sed -i '1s|"directories":\[|&"base/../../../outside",|' data.upgrade/bundle-*"#)?;
    standby.thaw();
    refused(command.wait(UPGRADE_TIMEOUT)?, "outside the data directory")?;
    ensure!(nodes.iter().all(|node| !node.home().join("outside").exists()), "the directory was created");

    println!("  an operator aborts pg_upgrade");
    let (primary, standby) = roles()?;
    let (offset, command) = (primary.log().len(), spawn(&primary, &options)?);
    await_stage(&primary, offset, "running pg_upgrade")?;
    wait_until("a temporary server runs", TIMEOUT, || {
        Ok(primary.home().join("data.upgrade/new/postmaster.pid").exists())
    })?;
    standby.cli(&["procedure", "--abort"])?.checked()?;
    refused(command.wait(UPGRADE_TIMEOUT)?, "an operator has aborted it")?;
    drop(writer);
    ensure!(check(cluster, &ledger, &nodes, old)? == nodes[0], "an abort has moved the primary");
    ensure!(primary.sh("pgrep -fc 'data[.]upgrade' || true")? == "0", "a temporary server is left");

    println!("  a large table of an extension is not copied");
    let (primary, _) = roles()?;
    primary.sql("CREATE EXTENSION hstore; CREATE TABLE big AS SELECT generate_series(1, 600000); ALTER EXTENSION hstore ADD TABLE big")?;
    let (path, offset) = (primary.sql("SELECT pg_relation_filepath('big')")?, primary.log().len());
    let command = spawn(&primary, &options)?;
    await_stage(&primary, offset, "linking")?;
    ensure!(primary.sh(&format!("stat -c %s data.upgrade/old/{path}"))? == "0", "the table was copied");
    command.wait(UPGRADE_TIMEOUT)?.checked()?;
    ensure!(primary.sql("SELECT count(*) FROM big")? == "600000", "the table has lost rows");
    check(cluster, &ledger, &nodes, NEW).map(drop)
}

/// In each stage, kills the host of the primary (0) or of a standby (1), and starts it again after `ttl`.
pub(super) fn killed(cluster: &Cluster, victim: usize) -> Result<()> {
    let (mut ledger, mut nodes) = start::<3>(cluster)?;
    for stage in STAGES {
        let primary = cluster.wait_healthy()?;
        let standbys: Vec<_> = nodes.iter().filter(|node| **node != primary).collect();
        cluster.wait_electable(&standbys)?;
        let (victim, observer) = ([&primary, standbys[0]][victim], standbys[1]);
        let (writer, offset) = (ledger.keep_writing(&nodes.iter().collect::<Vec<_>>())?, victim.log().len());
        let _command = spawn(observer, &["--force", "--no-rehearsal"])?;
        await_stage(victim, offset, stage)?;
        // `pg_upgrade` gets time to start its servers.
        std::thread::sleep(Duration::from_secs(if stage == STAGES[3] { 2 } else { 0 }));
        victim.crash()?;
        std::thread::sleep(Duration::from_secs(12));
        victim.start()?;
        let end = wait_for("the upgrade ends", 2 * TIMEOUT, || ended(observer))?;
        drop(writer);
        check(cluster, &ledger, &nodes, if end == "complete" { NEW } else { postgres::major()? })?;
        println!(
            "  {victim:?} was killed at {stage:?}: {end}{}",
            if is_linked(victim)? { ", with its own files" } else { "" }
        );
        if end == "complete" && stage != STAGES[7] {
            remove(cluster, &nodes)?;
            (ledger, nodes) = start::<3>(cluster)?;
        }
    }
    Ok(())
}

/// The last stage of the procedure, once it has ended.
fn ended(node: &Node) -> Result<Option<String>> {
    let record: Value = serde_json::from_str(&node.cli(&["procedure", "--json"])?.checked()?)?;
    Ok(record["stage"]["name"]
        .as_str()
        .filter(|name| ["complete", "aborted"].contains(name))
        .map(str::to_owned))
}
