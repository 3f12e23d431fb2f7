//! `primacy restore --accept`.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::fixture::{self, Copy, Repository, now, types};
use crate::cases::harness::{Cluster, Job, Node, Signal, TIMEOUT, Target, wait_for, wait_until};
use crate::cluster::deployment::{self, refused};
use crate::cluster::ledger::{self, Ledger, Rows};

/// A part of the line that an agent logs when it sees each stage.
const STAGES: [&str; 5] = [
    "checking the members",
    "shutting down the copy",
    "stopping the primary",
    "archives the old WAL",
    "as the primary",
];

/// Commits some rows, and returns all rows and a time at which the primary had exactly those.
pub(super) fn moment(ledger: &Ledger, primary: &Node) -> Result<(Rows, String)> {
    ledger.write(primary)?;
    Ok((ledger::rows(primary)?, now(primary)?))
}

/// Restores a copy on `node`, and returns its name.
fn copy(node: &Node, target: &[&str]) -> Result<String> {
    Ok(Copy::restore(node, target)?.fields["copy"].as_str().context("no name")?.to_owned())
}

pub(super) fn spawn_accept(node: &Node, name: &str) -> Result<Job> {
    node.spawn(&[&node.program(), "restore", "--accept", name, "--accept-loss", "-c", &node.config_file()])
}

/// The two commands of the manual.
fn recover(node: &Node, target: &[&str]) -> Result<()> {
    println!("{}", spawn_accept(node, &copy(node, target)?)?.wait(2 * TIMEOUT)?.checked()?);
    Ok(())
}

/// The stage of the last procedure.
fn stage(node: &Node) -> Result<String> {
    let record: Value = serde_json::from_str(&node.cli(&["procedure", "--json"])?.checked()?)?;
    Ok(record["stage"]["name"].as_str().context("no procedure")?.to_owned())
}

/// Returns as soon as `node` has logged a stage beyond the `offset` in its log. Some stages last only milliseconds.
fn await_stage(node: &Node, offset: usize, stage: &str) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(TIMEOUT);
    while !node.log()[offset..].lines().any(|line| line.contains("restore to copy") && line.contains(stage)) {
        ensure!(Instant::now() < deadline, "the restore has not reached {stage:?}");
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}

/// Checks that the primary has exactly the `expected` rows, and that all `nodes` get those and a new commit. Returns the primary.
pub(super) fn check(cluster: &Cluster, ledger: &Ledger, nodes: &[Node], expected: &Rows) -> Result<Node> {
    let primary = cluster.wait_healthy()?;
    let found = ledger::rows(&primary)?;
    let (missing, extra) = ((expected - &found).len(), (&found - expected).len());
    ensure!(found == *expected, "{primary:?} lacks {missing} rows, and has {extra} too many");
    let all = expected | &ledger.write(&primary)?;
    for node in nodes {
        wait_until(&format!("{node:?} has the primary's rows"), TIMEOUT, || Ok(ledger::rows(node)? == all))?;
    }
    Ok(primary)
}

/// Starts `N` members on the lab's store, and waits for the first backup.
fn start_configured<const N: usize>(cluster: &Cluster) -> Result<(Ledger, [Node; N])> {
    cluster.dcs(json!({"primacy": {"backup": {"repository": Repository::directory(cluster)?.location}}}));
    let nodes = cluster.start::<N>()?;
    let ledger = Ledger::create(cluster.client(), &nodes[0])?;
    wait_until("there is a backup", TIMEOUT, || Ok(types(&nodes[0])?.starts_with("full")))?;
    // The repository has the end of a backup in whole seconds, and a target must be later.
    std::thread::sleep(Duration::from_secs(1));
    Ok((ledger, nodes))
}

/// A recovery from a backup with older passwords and settings, and a second one into the history that the first has abandoned.
pub(super) fn twice(cluster: &Cluster) -> Result<()> {
    let (ledger, nodes @ [_, _, _]) = fixture::start(cluster)?;
    let [a, b, c] = &nodes;
    Repository::directory(cluster)?.set_up(a, &[])?.checked()?;
    let primary = cluster.wait_healthy()?;
    let (first, early) = moment(&ledger, &primary)?;
    a.cli(&["rotate", "passwords", "--force"])?.checked()?;
    a.cli(&["edit-config", "--force", "-p", "work_mem=7MB", "-s", "synchronous_mode_strict=true"])?
        .checked()?;
    let name = copy(b, &[&early])?;
    // Only the restore archives these commits.
    let (second, late) = moment(&ledger, &primary)?;
    let timeline = primary.get("/patroni")?.body["timeline"].to_string();
    let last = ledger.write(&primary)?;
    println!("{}", spawn_accept(b, &name)?.wait(2 * TIMEOUT)?.checked()?);
    ensure!(check(cluster, &ledger, &nodes, &first)? == *b, "the member with the copy does not lead");
    for node in &nodes {
        ensure!(node.sql("SHOW work_mem")? == "7MB", "{node:?} has the backup's settings");
        node.sh("test -f data.aside-*/PG_VERSION")?;
    }
    wait_until("a full backup follows", TIMEOUT, || Ok(types(a)?.matches("full").count() == 2))?;
    c.cli(&["backup", "verify"])?.checked()?;

    println!("  a second recovery, to a moment on the abandoned timeline {timeline}");
    recover(c, &[&late, "--timeline", &timeline])?;
    check(cluster, &ledger, &nodes, &second)?;
    [a, b].iter().try_for_each(|node| node.wait_ok("/quorum"))?;
    let expected = ledger::rows(c)?;
    ensure!(expected.is_disjoint(&last), "rows after the target have returned");
    c.crash()?;
    wait_until("another member leads", TIMEOUT, || Ok(cluster.primary().is_some_and(|it| it != *c)))?;
    c.start()?;
    check(cluster, &ledger, &nodes, &expected).map(drop)
}

/// One recovery under load, on the store of the case.
pub(super) fn once(cluster: &Cluster) -> Result<()> {
    let (ledger, nodes) = start_configured::<2>(cluster)?;
    let (expected, time) = moment(&ledger, &nodes[0])?;
    let writer = ledger.keep_writing(&[&nodes[0]])?;
    recover(&nodes[1], &[&time])?;
    drop(writer);
    check(cluster, &ledger, &nodes, &expected).map(drop)
}

/// What a copy leaves behind: its subscription, its limits, more WAL than a checkpoint keeps, and the records of the switch.
pub(crate) fn aftermath(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    cluster.parameters(json!({"max_connections": 50}));
    let (ledger, nodes) = start_configured::<2>(cluster)?;
    let [a, b] = &nodes;
    a.sql(
        "CREATE SUBSCRIPTION feed CONNECTION 'host=127.0.0.1 port=1' PUBLICATION feed WITH (connect = false)",
    )?;
    a.sql("ALTER SUBSCRIPTION feed ENABLE")?;
    let (_, time) = moment(&ledger, a)?;
    ledger.write(a)?;
    let copy = Copy::restore(b, &[&time])?;
    copy.sql("DO $$ BEGIN FOR i IN 1..70 LOOP PERFORM pg_logical_emit_message(false, 'a', 'b'), pg_switch_wal(); END LOOP; END $$")?;
    ["CHECKPOINT", "CHECKPOINT"].iter().try_for_each(|statement| copy.sql(statement).map(drop))?;
    let accept = spawn_accept(b, copy.fields["copy"].as_str().context("no name")?)?;
    b.wait_ok("/primary")?;
    let soon = now(b)?;
    accept.wait(4 * TIMEOUT)?.checked()?;
    let expected = ledger::rows(b)?;
    let (history, mut problems) = (b.cli(&["history"])?.checked()?, Vec::new());
    let mut require = |holds: bool, problem: &'static str| problems.extend((!holds).then_some(problem));
    require(b.sql("SELECT subenabled FROM pg_subscription")? == "f", "the subscription is enabled");
    require(b.sql("SHOW max_connections")? == "50", "the primary has the copy's max_connections");
    require(history.contains("recovery") && !history.contains("never acknowledged"), "the history is wrong");
    let archived = wait_until("the copy's WAL is archived", TIMEOUT, || {
        Ok(fixture::list(b)?["backups"].as_array().is_some_and(|it| it.len() > 1))
    });
    require(archived.is_ok(), "no backup follows");
    // This time precedes that backup.
    let found = Copy::restore(a, &[&soon]).and_then(|copy| copy.sql("SELECT count(*) FROM ledger"));
    require(
        found.as_ref().is_ok_and(|it| *it == expected.len().to_string()),
        "the first moment cannot be restored",
    );
    ensure!(problems.is_empty(), "{problems:?}\n{history}\n{found:?}");
    Ok(())
}

/// The only member has a tablespace, and its copy is on another volume.
pub(super) fn tablespace(cluster: &Cluster) -> Result<()> {
    let (ledger, [a]) = fixture::start(cluster)?;
    let location = a.sh("mkdir space scratch; realpath space")?;
    a.sql(&format!("CREATE TABLESPACE space LOCATION '{location}'"))?;
    a.sql("ALTER TABLE ledger SET TABLESPACE space")?;
    Repository::directory(cluster)?.set_up(&a, &[])?.checked()?;
    let scratch = a.sh("realpath scratch")?;
    fixture::as_root(&a, &format!("mount -t tmpfs -o mode=1777 tmpfs '{scratch}'"))?;
    for options in [&[][..], &["--dir", &scratch]] {
        let (expected, time) = moment(&ledger, &a)?;
        ledger.write(&a)?;
        recover(&a, &[&[time.as_str()], options].concat())?;
        check(cluster, &ledger, std::slice::from_ref(&a), &expected)?;
        let found = a.sql("SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname = 'space'")?;
        ensure!(found == location, "the tablespace is at {found}");
        a.cli(&["backup", "run"])?.checked()?;
    }
    ensure!(a.sh("find data.copies scratch -type f")?.is_empty(), "files of a copy are left");
    a.cli(&["backup", "verify"])?.checked().map(drop)
}

/// Only a standby that cannot be elected is running. The former primary returns while that one is down.
pub(super) fn without_primary(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let (ledger, nodes) = start_configured::<3>(cluster)?;
    let [a, b, c] = &nodes;
    let (expected, time) = moment(&ledger, a)?;
    b.stop()?;
    ledger.write(a)?;
    [c, a].into_iter().try_for_each(Node::stop)?;
    b.start()?;
    wait_until("h2 is a standby", TIMEOUT, || Ok(b.sql("SELECT pg_is_in_recovery()")? == "t"))?;
    ensure!(cluster.primary().is_none(), "the cluster has a primary");
    recover(b, &[&time])?;
    b.stop()?;
    [a, c].into_iter().try_for_each(Node::start)?;
    let until = Instant::now() + Duration::from_secs(15);
    while Instant::now() < until {
        ensure!(a.sql("SELECT 1").is_err() && c.sql("SELECT 1").is_err(), "the old data serves again");
        std::thread::sleep(Duration::from_millis(250));
    }
    b.start()?;
    check(cluster, &ledger, &nodes, &expected).map(drop)
}

/// In each stage, kills the host with the copy (0), the primary's (1) or the third one (2), and starts it again after `ttl`.
pub(super) fn killed(cluster: &Cluster, victim: usize) -> Result<()> {
    let (ledger, nodes) = fixture::start::<3>(cluster)?;
    Repository::directory(cluster)?.set_up(&nodes[0], &[])?.checked()?;
    for line in STAGES {
        let primary = cluster.wait_healthy()?;
        let standbys: Vec<_> = nodes.iter().filter(|node| **node != primary).collect();
        standbys.iter().try_for_each(|node| node.wait_ok("/quorum"))?;
        let (source, victim) = (standbys[0], [standbys[0], &primary, standbys[1]][victim]);
        let (restored, time) = moment(&ledger, &primary)?;
        let (old, _) = moment(&ledger, &primary)?;
        let (name, offset) = (copy(source, &[&time])?, source.log().len());
        let _accept = spawn_accept(source, &name)?;
        await_stage(source, offset, line)?;
        victim.crash()?;
        std::thread::sleep(Duration::from_secs(12));
        victim.start()?;
        let end = wait_for("the restore ends", 2 * TIMEOUT, || {
            Ok(Some(stage(source)?).filter(|it| it == "complete" || it == "aborted"))
        })?;
        println!("  {victim:?} was killed at {line:?}: {end}");
        check(cluster, &ledger, &nodes, if end == "complete" { &restored } else { &old })?;
    }
    Ok(())
}

/// Each mistake is refused while the primary keeps running. An abort leaves the old data and a usable copy.
pub(super) fn mistakes(cluster: &Cluster) -> Result<()> {
    let (ledger, nodes) = fixture::start::<2>(cluster)?;
    let [a, b] = &nodes;
    Repository::directory(cluster)?.set_up(a, &[])?.checked()?;
    let primary = cluster.wait_healthy()?;
    let (restored, time) = moment(&ledger, &primary)?;
    let (old, _) = moment(&ledger, &primary)?;
    let (name, postmaster) = (copy(b, &[&time])?, primary.processes()?.postmaster);
    let accept = |node: &Node, name: &str| node.cli(&["restore", "--accept", name, "--accept-loss"]);
    refused(accept(b, "missing")?, "missing")?;
    refused(b.cli(&["restore", "--accept", &name])?, "--accept-loss")?;

    let sparse = format!("data.copies/{name}/data/sparse");
    b.sh(&format!("truncate -s 8T {sparse}"))?;
    refused(accept(b, &name)?, "h1: too little space")?;
    b.sh(&format!("rm {sparse}"))?;

    let standby = nodes.iter().find(|node| **node != primary).context("no standby")?;
    standby.freeze()?;
    wait_until("the standby is unhealthy", TIMEOUT, || Ok(!standby.is_ok("/replica")))?;
    let restart = a.spawn(&[&a.program(), "restart", "--rolling", "--force", "-c", &a.config_file()])?;
    wait_until("the restart waits", TIMEOUT, || Ok(stage(b)? == "choose"))?;
    refused(accept(b, &name)?, "the rolling restart is in progress")?;
    refused(a.cli(&["rotate", "passwords", "--force"])?, "the rolling restart is in progress")?;
    b.cli(&["procedure", "--abort"])?.checked()?;
    refused(restart.wait(TIMEOUT)?, "an operator has aborted it")?;
    standby.thaw();

    let key = "/service/main/members/old";
    deployment::etcdctl(a, &["put", key, r#"{"state":"running","role":"replica"}"#])?.checked()?;
    refused(accept(b, &name)?, "the agent of old is of an earlier release")?;
    deployment::etcdctl(a, &["del", key])?.checked()?;

    ensure!(primary.processes()?.postmaster == postmaster, "a refusal has stopped the primary");

    println!("  the archive is not writable");
    let set_mode = |mode: &str| cluster.client().sh(&format!("chmod -R {mode} 'the backups/archive'"));
    set_mode("a-w")?;
    primary.sql("SELECT pg_logical_emit_message(true, 'a', 'b'), pg_switch_wal()")?;
    wait_until("the question mentions that", TIMEOUT, || {
        Ok(b.cli(&["restore", "--accept", &name])?.text.contains("Archiving fails on"))
    })?;
    set_mode("u+w")?;

    println!("  an abort while the primary is stopped");
    let agent = [Target::Agent];
    let (offset, accepting) = (b.log().len(), spawn_accept(b, &name)?);
    await_stage(b, offset, STAGES[1])?;
    // The switch waits for this agent.
    a.signal(&agent, Signal::Stop)?;
    await_stage(b, offset, STAGES[2])?;
    b.cli(&["procedure", "--abort"])?.checked()?;
    a.thaw();
    refused(accepting.wait(TIMEOUT)?, "the cluster keeps its data")?;
    check(cluster, &ledger, &nodes, &old)?;
    accept(b, &name)?.checked()?;
    check(cluster, &ledger, &nodes, &restored)?;
    Ok(())
}
