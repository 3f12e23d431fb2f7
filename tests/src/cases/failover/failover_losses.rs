//! Cases for what escapes synchronous replication: it is reported, and no optional failover loses it.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Node, Signal, TIMEOUT, Target, wait_until};
use crate::network::{Action, Peer, Rule};

pub(crate) const CASES: &[Case] = &[
    Case::full("crash-keeps-local-commits", crash_keeps_local_commits),
    Case::quick("crash-delivers-unsent-wal", crash_delivers_unsent_wal),
    Case::full("crash-then-exit", crash_then_exit),
    Case::full("exit-with-stalled-standby", exit_with_stalled_standby),
    Case::full("exit-beside-failing-standby", exit_beside_failing_standby),
    Case::full("exit-of-all-members", exit_of_all_members),
    Case::full("crash-during-switchover", crash_during_switchover),
    Case::full("crash-in-maintenance", crash_in_maintenance),
    Case::full("crash-in-maintenance-without-start", crash_in_maintenance_without_start),
    Case::full("crash-keeps-slots", crash_keeps_slots),
    Case::full("crash-keeps-messages", crash_keeps_messages),
    Case::full("crash-keeps-retained-wal", crash_keeps_retained_wal),
    Case::full("rolling-restart-keeps-slots", rolling_restart_keeps_slots),
    Case::full("unreplicated-is-reported", unreplicated_is_reported),
];

const RECOVERS: &str = "starting crash recovery instead of a failover, because";

/// Writes so much WAL since the last checkpoint that a failover would be faster than crash recovery.
fn prepare_crash(cluster: &Cluster, [primary, b, c]: &[Node; 3]) -> Result<()> {
    ensure!(cluster.wait_healthy()? == *primary, "the cluster has failed over");
    cluster.wait_electable(&[b, c])?;
    let fill = "CREATE TABLE filler AS SELECT repeat('x', 1000) FROM generate_series(1, 25000)";
    primary.sql_in("postgres", &["DROP TABLE IF EXISTS filler", "CHECKPOINT", fill])?;
    let replayed =
        format!("SELECT pg_last_wal_replay_lsn() >= '{}'", primary.sql("SELECT pg_current_wal_flush_lsn()")?);
    for standby in [b, c] {
        standby.wait_sql(&replayed, "t")?;
        wait_until("the standby's agent has seen the replay", TIMEOUT, || {
            Ok(standby.get("/patroni")?.body["primacy"]["candidacy"]["backlog"] == 0)
        })?;
    }
    Ok(())
}

/// Crashes the server after running `statements`, whose WAL reaches no standby.
fn crash_after_unsent(primary: &Node, statements: &[&str]) -> Result<()> {
    let senders = primary.sql("SELECT string_agg(pid::text, ' ') FROM pg_stat_replication")?;
    primary.sh(&format!("kill -STOP {senders}"))?;
    primary.sql_in("postgres", statements)?;
    primary.sh(&format!("kill -KILL {senders}")).map(drop)
}

/// Waits until the primary has recovered in place for the `count`th time with this reason.
fn wait_recovered(cluster: &Cluster, primary: &Node, reason: &str, count: usize) -> Result<()> {
    wait_until(&format!("the primary recovers because {reason}"), TIMEOUT, || {
        let log = primary.log();
        Ok(log.matches(&format!("{RECOVERS} {reason}")).count() == count || log.contains("failing over to"))
    })?;
    ensure!(!primary.log().contains("failing over to"), "the crash has caused a failover");
    primary.wait_sql("SELECT pg_is_in_recovery()", "f")?;
    ensure!(cluster.wait_healthy()? == *primary, "another member leads");
    Ok(())
}

/// With an authenticated REST API, the agent sends the commits that the server has not, so the failover needs no rewind either.
fn crash_delivers_unsent_wal(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    cluster
        .configure(json!({ "restapi": { "authentication": { "username": "lab", "password": "lab-rest" } } }));
    let nodes = cluster.start()?;
    let primary = &nodes[0];
    // The unsent WAL then lies in the middle of a segment, which the standbys have.
    primary.sql("SELECT pg_switch_wal()")?;
    prepare_crash(cluster, &nodes)?;
    crash_after_unsent(
        primary,
        &["SET synchronous_commit = local", "CREATE TABLE t AS SELECT generate_series(1, 1000)"],
    )?;
    wait_until("the leader decides", TIMEOUT, || {
        Ok(["crash_failover", "crash_recovery"].iter().any(|event| primary.has_logged_event(event)))
    })?;
    ensure!(primary.has_logged_event("crash_failover"), "the primary has recovered in place");
    wait_until("a standby is promoted", TIMEOUT, || Ok(cluster.wait_primary()? != *primary))?;
    assert_eq!(cluster.wait_healthy()?.sql("SELECT count(*) FROM t")?, "1000");
    ensure!(!primary.has_logged_event("rewinds"), "the former primary has diverged");
    Ok(())
}

/// A session lowers `synchronous_commit`, which no catalog shows. Other WAL that the standbys lack is no reason to recover.
fn crash_keeps_local_commits(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    cluster.parameters(json!({ "max_prepared_transactions": 2 }));
    let nodes = cluster.start()?;
    let (primary, local) = (&nodes[0], "SET synchronous_commit = local");
    primary.sql("CREATE TABLE t (n int)")?;
    let steps = ["INSERT INTO t VALUES (1)", "BEGIN; INSERT INTO t VALUES (2); PREPARE TRANSACTION 'x'"];
    for (index, step) in steps.into_iter().enumerate() {
        prepare_crash(cluster, &nodes)?;
        crash_after_unsent(primary, &[local, step])?;
        wait_recovered(cluster, primary, "the standbys may lack a commit", index + 1)?;
    }
    primary.sql("COMMIT PREPARED 'x'")?;
    prepare_crash(cluster, &nodes)?;
    crash_after_unsent(primary, &["BEGIN; INSERT INTO t VALUES (4); ROLLBACK", "SELECT pg_switch_wal()"])?;
    primary.wait_log("failing over to a synchronous standby")?;
    wait_until("a standby is promoted", TIMEOUT, || Ok(cluster.wait_primary()? != *primary))?;
    cluster.wait_primary()?.wait_sql("SELECT sum(n) FROM t", "3")
}

/// The agent is stopped while the crashed server alone has acknowledged commits.
fn crash_then_exit(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let nodes = cluster.start()?;
    let primary = &nodes[0];
    primary.sql("CREATE TABLE t (n int)")?;
    prepare_crash(cluster, &nodes)?;
    crash_after_unsent(primary, &["SET synchronous_commit = local", "INSERT INTO t VALUES (1)"])?;
    primary.stop()?;
    cluster.wait_primary()?.wait_sql("SELECT sum(n) FROM t", "1")
}

/// The standby receives nothing for some seconds while the agent of an asynchronous primary is stopped.
fn exit_with_stalled_standby(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = cluster.start()?;
    primary.sql("CREATE TABLE t (n int)")?;
    cluster.wait_electable(&[&standby])?;
    let receiver = standby.sql("SELECT pid FROM pg_stat_wal_receiver")?;
    standby.sh(&format!("kill -STOP {receiver}"))?;
    primary.sql("INSERT INTO t SELECT generate_series(1, 300000)")?;
    let resume = standby.spawn(&["sh", "-c", &format!("sleep 8; kill -CONT {receiver}")])?;
    primary.stop()?;
    resume.wait(TIMEOUT)?;
    cluster.wait_primary()?.wait_sql("SELECT count(*) FROM t", "300000")
}

/// No WAL arrives for 2 s from the beginning of the shutdown. One standby loses its connection, which is no confirmation.
fn exit_beside_failing_standby(cluster: &Cluster) -> Result<()> {
    let [primary, _, _] = cluster.nodes();
    let script = primary.home().join("hook");
    primary.configure(json!({"postgresql": {"before_stop": format!("sh -e {}", script.display())}}));
    let [primary, first, second] = cluster.start()?;
    primary.sql("CREATE TABLE t (n int)")?;
    cluster.wait_electable(&[&first, &second])?;
    let ports = primary.query("SELECT client_port::text FROM pg_stat_replication")?;
    let ports = ports.iter().map(|port| port.parse()).collect::<Result<_, _>>()?;
    let sender = primary.sql("SELECT min(pid) FROM pg_stat_replication")?;
    let insert =
        format!("psql -h {} -U postgres -c 'INSERT INTO t VALUES (1)'", primary.sh("echo $PGHOST")?.trim());
    std::fs::write(&script, format!("mv $0 $0.waits; while [ -e $0.waits ]; do sleep 0.05; done; {insert}"))?;
    primary.supervise(false)?;
    primary.signal(&[Target::Agent], Signal::Terminate)?;
    wait_until("the shutdown begins", TIMEOUT, || Ok(!script.exists()))?;
    cluster.lab().set_rules(vec![Rule {
        from: Peer::Only(primary.host),
        to: Peer::Any,
        ports,
        action: Action::Drop,
    }])?;
    primary.sh(&format!("rm hook.waits; sleep 0.5; kill {sender}; sleep 1.5"))?;
    cluster.lab().set_rules(Vec::new())?;
    wait_until("the primary stops", TIMEOUT, || Ok(primary.has_logged_event("released")))?;
    cluster.wait_primary()?.wait_sql("SELECT sum(n) FROM t", "1")
}

/// A primary stops waiting for a stalled standby once the agent of that standby has exited.
fn exit_of_all_members(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    let sender = primary.sql("SELECT pid FROM pg_stat_replication")?;
    primary.sh(&format!("kill -STOP {sender}"))?;
    primary.sql("CREATE TABLE t (n int)")?;
    primary.supervise(false)?;
    primary.signal(&[Target::Agent], Signal::Terminate)?;
    wait_until("the primary waits", TIMEOUT, || Ok(primary.has_logged_event("awaits_standby")))?;
    standby.stop()?;
    primary.sh(&format!("kill -CONT {sender} || :"))?;
    // The wait itself would last 36 s.
    wait_until("the primary stops", 20, || Ok(primary.has_logged_event("released")))
}

/// The server crashes during the shutdown of a switchover, before it has sent its last commit.
fn crash_during_switchover(cluster: &Cluster) -> Result<()> {
    let [primary, _] = cluster.nodes();
    let script = primary.home().join("crash");
    primary.configure(json!({"postgresql": {"before_stop": format!("sh -e {}", script.display())}}));
    let [primary, standby] = cluster.start()?;
    primary.sql("CREATE TABLE t (n int)")?;
    cluster.wait_electable(&[&standby])?;
    let (host, sender) = (primary.sh("echo $PGHOST")?, primary.sql("SELECT pid FROM pg_stat_replication")?);
    let insert = format!("psql -h {} -U postgres -c 'INSERT INTO t VALUES (1)'", host.trim());
    std::fs::write(&script, format!("kill -STOP {sender}; {insert}; kill -KILL {sender}; rm $0; sleep 1"))?;
    primary.cli(&["switchover", "--force"])?;
    ensure!(!script.exists(), "the server has not crashed");
    cluster.wait_healthy()?.wait_sql("SELECT sum(n) FROM t", "1")
}

/// Leaves the primary down in maintenance mode, with a commit that the standby lacks.
fn pause_and_crash(cluster: &Cluster) -> Result<[Node; 2]> {
    let [primary, standby] = cluster.start()?;
    primary.sql("CREATE TABLE t (n int)")?;
    cluster.wait_electable(&[&standby])?;
    ensure!(primary.cli(&["pause"])?.success, "could not pause");
    primary.sh(&format!("kill -STOP {}", primary.sql("SELECT pid FROM pg_stat_replication")?))?;
    primary.sql("INSERT INTO t VALUES (1)")?;
    // In maintenance mode, a surviving postmaster would recover by itself.
    primary.signal(&Target::POSTGRES, Signal::Kill)?;
    wait_until("the primary is down", TIMEOUT, || {
        Ok(matches!(primary.get("/patroni")?.body["state"].as_str(), Some("stopped" | "crashed")))
    })?;
    Ok([primary, standby])
}

fn switch_over_to(standby: &Node) -> Result<()> {
    let output = standby.cli(&["switchover", "--force", "--candidate", &standby.host.to_string()])?;
    ensure!(output.success, "{}", output.text);
    standby.wait_sql("SELECT pg_is_in_recovery()", "f")
}

fn crash_in_maintenance(cluster: &Cluster) -> Result<()> {
    let [_, standby] = pause_and_crash(cluster)?;
    switch_over_to(&standby)?;
    ensure!(standby.sql("SELECT count(*) FROM t")? == "1", "the switchover has lost a commit");
    Ok(())
}

/// A server that cannot recover does not prevent the switchover.
fn crash_in_maintenance_without_start(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = pause_and_crash(cluster)?;
    primary.sh("echo \"shared_preload_libraries = 'missing'\" >> data/postgresql.auto.conf")?;
    switch_over_to(&standby)
}

/// A slot of either type that only the primary has prevents the failover. A permanent one with ready copies does not.
fn crash_keeps_slots(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    cluster.dcs(json!({ "slots": { "cdc": { "database": "postgres", "plugin": "pgoutput" } } }));
    let nodes = cluster.start()?;
    let primary = &nodes[0];
    let wait_copies = || {
        wait_until("the member keys report ready copies", TIMEOUT, || {
            let keys = cluster.etcdctl(&["get", "--prefix", "/service/lab/members/"])?;
            Ok(keys.matches(r#""cdc":"ready""#).count() == 3)
        })
    };
    let creations = ["logical_replication_slot('own', 'pgoutput')", "physical_replication_slot('own', true)"];
    for (index, creation) in creations.into_iter().enumerate() {
        wait_copies()?;
        prepare_crash(cluster, &nodes)?;
        primary.sql(&format!("SELECT pg_create_{creation}"))?;
        primary.signal(&[Target::Postmaster], Signal::Kill)?;
        wait_recovered(cluster, primary, "h2 has no ready copy of slot own", index + 1)?;
        primary.sql("SELECT pg_drop_replication_slot('own')")?;
    }
    prepare_crash(cluster, &nodes)?;
    wait_copies()?;
    primary.signal(&[Target::Postmaster], Signal::Kill)?;
    primary.wait_log("failing over to a synchronous standby")?;
    wait_until("a standby is promoted", TIMEOUT, || Ok(cluster.wait_primary()? != *primary))?;
    cluster.wait_primary()?.wait_sql("SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'", "1")
}

/// A non-transactional logical message has no commit record.
fn crash_keeps_messages(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let nodes = cluster.start()?;
    prepare_crash(cluster, &nodes)?;
    crash_after_unsent(
        &nodes[0],
        &["SELECT pg_logical_emit_message(false, 'app', 'x')", "SELECT pg_switch_wal()"],
    )?;
    wait_recovered(cluster, &nodes[0], "the standbys may lack a commit", 1)
}

/// The standbys are cloned while the consumer of a permanent physical slot lags, so their copies start too late.
fn crash_keeps_retained_wal(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    cluster.dcs(json!({ "slots": { "barman": { "type": "physical" } } }));
    let [primary] = cluster.start()?;
    let nodes = cluster.nodes();
    let has_slot = "SELECT count(restart_lsn) FROM pg_replication_slots WHERE slot_name = 'barman'";
    for node in &nodes {
        if *node != primary {
            node.start()?;
        }
        node.wait_sql(has_slot, "1")?;
    }
    prepare_crash(cluster, &nodes)?;
    primary.signal(&[Target::Postmaster], Signal::Kill)?;
    wait_recovered(cluster, &primary, "h2 has no ready copy of slot barman", 1)?;
    primary.sql("SELECT pg_replication_slot_advance('barman', pg_current_wal_flush_lsn())")?;
    prepare_crash(cluster, &nodes)?;
    primary.signal(&[Target::Postmaster], Signal::Kill)?;
    primary.wait_log("failing over to a synchronous standby")
}

/// A rolling restart switches over only if every slot and unlogged table survives that.
fn rolling_restart_keeps_slots(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    cluster.dcs(json!({ "ignore_slots": [{ "name": "own" }] }));
    cluster.dcs(json!({ "slots": { "cdc": { "database": "postgres", "plugin": "pgoutput" } } }));
    let [primary, b, c] = cluster.start()?;
    cluster.wait_electable(&[&b, &c])?;
    let slots = "SELECT string_agg(slot_name, ',') FROM pg_replication_slots WHERE plugin <> ''";
    primary.sql("SELECT pg_create_logical_replication_slot('own', 'pgoutput')")?;
    wait_status(&primary, json!([null, ["own"], null]))?;
    let restart = || primary.cli(&["restart", "--rolling", "--force"]).map(|output| output.text);
    let output = restart()?;
    ensure!(cluster.wait_healthy()? == primary && output.contains("restarting the primary"), "{output}");
    primary.sql("SELECT pg_drop_replication_slot('own')")?;
    wait_status(&primary, json!([null, null, null]))?;
    primary.sql("CREATE UNLOGGED TABLE cache AS SELECT 1")?;
    let output = restart()?;
    ensure!(cluster.wait_healthy()?.sql("TABLE cache")? == "1", "the unlogged table is empty:\n{output}");
    primary.sql("DROP TABLE cache")?;
    wait_status(&primary, json!([null, null, null]))?;
    let output = restart()?;
    let successor = cluster.wait_healthy()?;
    ensure!(successor != primary, "there was no switchover:\n{output}");
    successor.wait_sql(slots, "cdc")
}

fn wait_early_failover(cluster: &Cluster) -> Result<()> {
    wait_until("early failover is enabled", TIMEOUT, || {
        let lease = cluster.etcdctl(&["get", "--print-value-only", "/service/lab/primacy/reign"])?;
        let lease: Value = serde_json::from_str(&lease)?;
        ensure!(lease["suspect_after"].as_u64().is_some_and(|after| after > 0), "the lease is {lease}");
        Ok(true)
    })
}

fn wait_status(node: &Node, expected: Value) -> Result<()> {
    wait_until("the status lists what a failover would lose", TIMEOUT, || {
        let status = node.get("/patroni")?.body;
        let found =
            json!([status["synchronous_commit"], status["unreplicated_slots"], status["unlogged_tables"]]);
        ensure!(found == expected, "it has {found}");
        Ok(true)
    })
}

/// The log, the status and `doctor` name each exception with its remedy, and early failover stays enabled.
fn unreplicated_is_reported(cluster: &Cluster) -> Result<()> {
    cluster.mode("on");
    cluster.parameters(json!({ "wal_level": "logical" }));
    // With the commit library, a subscription is no exception.
    cluster.configure(json!({"primacy": {"commit_library": false}}));
    let [primary, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    wait_early_failover(cluster)?;
    primary.sql_in(
        "postgres",
        &["CREATE DATABASE app", "SELECT pg_create_logical_replication_slot('own', 'pgoutput')"],
    )?;
    wait_status(&primary, json!([null, ["own"], null]))?;
    let changes = [
        "CREATE UNLOGGED TABLE cache ()",
        "CREATE SUBSCRIPTION s CONNECTION '' PUBLICATION p WITH (connect = false, slot_name = NONE)",
        "CREATE FUNCTION clause() RETURNS int LANGUAGE sql SET synchronous_commit = off AS 'SELECT 1'",
        "CREATE FUNCTION body() RETURNS void LANGUAGE plpgsql AS $$BEGIN SET LOCAL Synchronous_Commit TO 'local'; END$$",
        "CREATE FUNCTION atomic() RETURNS text RETURN set_config('synchronous_commit', 'off', true)",
        "CREATE FUNCTION safe() RETURNS int LANGUAGE sql SET synchronous_commit = on AS 'SELECT 1'",
    ];
    primary.sql_in("dbname=app", &changes)?;
    primary.sh("echo 'Synchronous_Commit = remote_write' >> data/postgresql.auto.conf")?;
    let overrides = [
        "server: remote_write",
        "subscription s in database app: off",
        "function public.atomic in database app: off",
        "function public.body in database app: local",
        "function public.clause in database app: off",
    ];
    wait_status(&primary, json!([overrides, ["own"], { "app": 1 }]))?;
    wait_early_failover(cluster)?;
    let (doctor, log) = (primary.cli(&["doctor"])?.text, primary.log());
    for remedy in ["ALTER SUBSCRIPTION", "ALTER SYSTEM", "from the function", "SET LOGGED"] {
        ensure!(doctor.contains(remedy) && log.contains(remedy), "the remedy {remedy} is missing:\n{doctor}");
    }
    let repairs = [
        "ALTER TABLE cache SET LOGGED",
        "ALTER SUBSCRIPTION s SET (synchronous_commit = on)",
        "DROP FUNCTION clause, body, atomic",
        "ALTER SYSTEM RESET synchronous_commit",
    ];
    primary.sql_in("dbname=app", &repairs)?;
    primary.sql("SELECT pg_drop_replication_slot('own')")?;
    wait_status(&primary, json!([null, null, null]))
}
