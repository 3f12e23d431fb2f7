//! The scripts of the faults that hit etcd.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::context::{ETCD_PORTS, FaultContext};
use super::slow_fsync::SlowFsync;
use crate::host::Service;
use crate::lab::logs::AgentLogs;
use crate::lab::shell::{wait_for, wait_until};
use crate::network::{Action, Host, NODES, Peer, Rule};
use crate::system::processes::{Signal, Target};
use crate::system::time::Timestamp;

/// etcd's default election timeout.
pub(super) const ELECTION_DEFAULT_MS: u64 = 1_000;

/// The seconds within which the agents must have restarted all members with longer timeouts.
const TUNING_TIMEOUT: u64 = 240;

/// The seconds for which the term must stay the same once the timeouts suit the network.
const STEADY_SECONDS: u64 = 30;

pub(super) fn leader_partition(ctx: &mut FaultContext) -> Result<()> {
    let standby = ctx.primary()?.others()[0];
    ctx.etcd().place_leader(standby, true)?;
    ctx.isolate(standby)?;
    ctx.sleep(10);
    ctx.heal()
}

pub(super) fn leader_freeze(ctx: &mut FaultContext) -> Result<()> {
    let leader = ctx.etcd().leader()?;
    ctx.signal(leader, &[Target::Etcd], Signal::Stop)?;
    ctx.sleep(10);
    ctx.signal(leader, &[Target::Etcd], Signal::Continue)
}

pub(super) fn outage(ctx: &mut FaultContext) -> Result<()> {
    for host in NODES {
        ctx.lab().set_enabled(host, Service::Etcd, false)?;
    }
    for host in NODES {
        ctx.signal(host, &[Target::Etcd], Signal::Kill)?;
    }
    ctx.sleep(20);
    for host in NODES {
        ctx.start(host, Service::Etcd)?;
    }
    Ok(())
}

/// After etcd loses its data, writes must stop until an operator runs `primacy rebuild-store`.
pub(super) fn data_loss(ctx: &mut FaultContext) -> Result<()> {
    let primary = ctx.primary()?;
    let at = Timestamp::now();
    ctx.etcd().delete_prefix("/")?;
    ctx.record(at, "all etcd keys deleted");
    ctx.sleep(3);
    ctx.expect_no_writes_after(at.plus(ctx.lease()?));
    stop_agents(ctx)?;
    ctx.command(primary, &["rebuild-store", "--accept-loss"])?;
    for host in NODES {
        ctx.start(host, Service::Agent)?;
    }
    Ok(())
}

pub(super) fn latency(ctx: &mut FaultContext) -> Result<()> {
    let at = ctx.lab().set_rules(between_nodes(&[2380], Action::Delay { millis: 300 }))?;
    ctx.record(at, "etcd round trip delayed to 600 ms");
    if ctx.lab().has_managed_etcd() {
        expect_tuning(ctx, 600)?;
    } else {
        ctx.sleep(20);
    }
    ctx.heal()
}

/// A vote takes longer than the default election timeout, so the agents must raise it without a working etcd.
pub(super) fn election_under_latency(ctx: &mut FaultContext) -> Result<()> {
    let leader = ctx.etcd().leader()?;
    let at = ctx.lab().set_rules(between_nodes(&ETCD_PORTS, Action::Delay { millis: 600 }))?;
    ctx.record(at, "etcd round trip delayed to 1200 ms");
    ctx.signal(leader, &[Target::Etcd], Signal::Kill)?;
    expect_tuning(ctx, 1_200)?;
    ctx.heal()
}

/// Waits until all election timeouts are ten round trips, and checks that etcd then commits writes within a single term.
fn expect_tuning(ctx: &mut FaultContext, round_trip_ms: u64) -> Result<()> {
    let etcd = ctx.etcd();
    let first_term = etcd.members()?.iter().map(|member| member.term).max().unwrap_or(0);
    wait_until("the election timeouts are ten round trips", TUNING_TIMEOUT, || {
        has_election_timeouts(ctx, round_trip_ms * 10)
    })?;
    let timeouts = ctx.lab().etcd_election_timeouts()?;
    ctx.record(Timestamp::now(), format!("election timeouts raised to {timeouts:?} ms"));
    etcd.wait_until_complete()?;
    // The leader may still have to move off the primary's host, which takes a term.
    wait_until("the etcd leader is not on the primary's host", TUNING_TIMEOUT, || {
        Ok(etcd.leader()? != ctx.primary()?)
    })?;
    let leader = etcd.leader()?;
    // etcd reports the term of the last applied entry, so a new leader shows the previous term until its first commit.
    etcd.put(leader, "/lab/tuned", b"")?;
    let before = etcd.member(leader)?;
    ctx.sleep(STEADY_SECONDS);
    let after = etcd.member(leader)?;
    ensure!(
        after.term == before.term,
        "the term rose from {} to {} after the tuning",
        before.term,
        after.term
    );
    ensure!(after.revision > before.revision, "etcd committed no write after the tuning");
    let (term, writes) = (after.term, after.revision - before.revision);
    let summary = format!(
        "term {first_term} became {term}, then stayed for {STEADY_SECONDS} s and {writes} etcd writes"
    );
    ctx.record(Timestamp::now(), summary);
    Ok(())
}

fn has_election_timeouts(ctx: &FaultContext, at_least_ms: u64) -> Result<bool> {
    let timeouts = ctx.lab().etcd_election_timeouts()?;
    ensure!(timeouts.iter().all(|timeout| *timeout >= at_least_ms), "they are {timeouts:?} ms");
    Ok(timeouts.len() == NODES.len())
}

/// Rules for the traffic between the nodes. The client host is left out, so that the lab can still observe etcd.
fn between_nodes(ports: &[u16], action: Action) -> Vec<Rule> {
    let pairs = NODES.into_iter().flat_map(|from| NODES.map(|to| (from, to))).filter(|(from, to)| from != to);
    pairs
        .map(|(from, to)| Rule { from: Peer::Only(from), to: Peer::Only(to), ports: ports.to_vec(), action })
        .collect()
}

pub(super) fn link_flapping(ctx: &mut FaultContext) -> Result<()> {
    for _ in 0..10 {
        let at = ctx.lab().set_rules(between_nodes(&ETCD_PORTS, Action::Drop))?;
        ctx.record(at, "etcd traffic between the nodes dropped");
        std::thread::sleep(Duration::from_millis(1_500));
        ctx.heal()?;
        std::thread::sleep(Duration::from_millis(1_500));
    }
    Ok(())
}

/// The primary must keep running. Agents that manage etcd must name the cause and raise the election timeouts.
pub(super) fn slow_fsync(ctx: &mut FaultContext) -> Result<()> {
    let (logs, is_managed) = (AgentLogs::from_now(&ctx.lab().name), ctx.lab().has_managed_etcd());
    let primary = ctx.primary()?;
    let postmaster =
        |ctx: &FaultContext| ctx.cluster.node(primary).processes().map(|status| status.postmaster);
    let before = postmaster(ctx)?;
    let (mut disk, start) = (SlowFsync::new(Duration::from_millis(300)), Instant::now());
    ctx.record(Timestamp::now(), "each fsync of etcd delayed by 300 ms");
    wait_until("the election timeouts are raised", TUNING_TIMEOUT, || {
        disk.attach(ctx.lab())?;
        Ok(start.elapsed().as_secs() >= 20
            && (!is_managed || has_election_timeouts(ctx, ELECTION_DEFAULT_MS + 1)?))
    })?;
    // A member that was restarted a moment ago has no measurements yet.
    let mean = NODES.iter().filter_map(|host| ctx.etcd().mean_fsync(*host).ok()).max().unwrap_or_default();
    ensure!(
        mean > Duration::from_millis(10),
        "the delay had no effect: etcd reports a mean fsync of {mean:?}"
    );
    drop(disk);
    let timeouts = ctx.lab().etcd_election_timeouts()?;
    ctx.record_repair(
        Timestamp::now(),
        format!("fsync no longer delayed; election timeouts {timeouts:?} ms"),
    );
    ensure!(postmaster(ctx)? == before, "the primary was stopped");
    let is_named = |text: &str| text.lines().any(|line| line.contains("WARN") && line.contains("fsync"));
    ensure!(
        !is_managed || logs.texts().iter().any(|(_, text)| is_named(text)),
        "no agent warned of the slow fsync"
    );
    Ok(())
}

/// The agent must replace its own member without an operator.
pub(super) fn member_data_loss(ctx: &mut FaultContext) -> Result<()> {
    replace_member(ctx, |_, _, _| Ok(()))
}

pub(super) fn member_replacement(ctx: &mut FaultContext) -> Result<()> {
    replace_member(ctx, |ctx, primary, lost| {
        ctx.command(primary, &["etcd", "remove", &lost.to_string(), "--force"])?;
        let etcd = ctx.etcd();
        wait_until("two members remain", 30, || Ok(etcd.member_names(primary)?.len() == 2))
    })
}

/// Loses a standby's host with its etcd data, runs `meanwhile` with the primary and that host, and brings the host back.
fn replace_member(
    ctx: &mut FaultContext,
    meanwhile: fn(&mut FaultContext, Host, Host) -> Result<()>,
) -> Result<()> {
    let (etcd, primary) = (ctx.etcd(), ctx.primary()?);
    let lost = primary.others()[0];
    let old = etcd.member(lost)?;
    ctx.etcd().place_leader(lost, false)?;
    ctx.power_off(lost)?;
    ctx.lab().managed_etcd(lost).wipe()?;
    meanwhile(ctx, primary, lost)?;
    ctx.power_on(lost)?;
    etcd.wait_until_complete()?;
    ensure!(etcd.member(lost)?.id != old.id, "{lost} returned under its old ID without its data");
    let names = etcd.member_names(lost)?;
    ensure!(names == NODES.map(|host| host.to_string()), "the members are {names:?}");
    ctx.record(Timestamp::now(), format!("{lost} is a voter again, under a new ID"));
    Ok(())
}

/// The two agents without etcd data must wait instead of creating a cluster of their own.
pub(super) fn quorum_loss(ctx: &mut FaultContext) -> Result<()> {
    let (etcd, survivor) = (ctx.etcd(), ctx.primary()?);
    let lost = NODES.into_iter().filter(|host| *host != survivor);
    for host in lost.clone() {
        ctx.lab().set_enabled(host, Service::Etcd, false)?;
        ctx.signal(host, &[Target::Etcd], Signal::Kill)?;
    }
    ctx.sleep(1);
    for host in lost {
        ctx.lab().managed_etcd(host).wipe()?;
        ctx.lab().set_enabled(host, Service::Etcd, true)?;
    }
    ctx.sleep(10);
    let members = etcd.members()?;
    ensure!(members.iter().all(|member| member.host == survivor), "etcd started without data: {members:?}");
    stop_agents(ctx)?;
    NODES.into_iter().try_for_each(|host| ctx.command(host, &["etcd", "stop"]))?;
    ctx.command(survivor, &["etcd", "recover", "--accept-loss"])?;
    NODES.into_iter().try_for_each(|host| ctx.start(host, Service::Agent))?;
    etcd.wait_until_complete()
}

/// The snapshot names the previous primary as the leader. That member must not become writable again, and the others must give
/// up their newer etcd data.
pub(super) fn snapshot_restore(ctx: &mut FaultContext) -> Result<()> {
    let old = ctx.primary()?;
    let new = ctx.successor(old);
    let snapshot = ctx.cluster.node(new).home().join("etcd-snapshot.db");
    let _ = std::fs::remove_file(&snapshot);
    let snapshot = snapshot.to_str().context("a path in UTF-8")?;
    ctx.command(new, &["etcd", "snapshot", snapshot])?;
    ctx.switchover(old, new)?;
    ctx.wait_until_streaming(old)?;
    stop_agents(ctx)?;
    NODES.into_iter().try_for_each(|host| ctx.command(host, &["etcd", "stop"]))?;
    ctx.command(new, &["etcd", "recover", "--accept-loss", "--snapshot", snapshot])?;
    ctx.start(new, Service::Agent)?;
    ensure!(wait_for("a primary", 60, || ctx.primary().map(Some))? == new, "{new} is not the primary");
    NODES.into_iter().filter(|host| *host != new).try_for_each(|host| ctx.start(host, Service::Agent))?;
    ctx.etcd().wait_until_complete()
}

fn stop_agents(ctx: &mut FaultContext) -> Result<()> {
    for host in NODES {
        ctx.lab().set_enabled(host, Service::Agent, false)?;
        ctx.signal(host, &[Target::Agent], Signal::Terminate)?;
    }
    NODES.into_iter().for_each(|host| ctx.wait_for_agent_exit(host));
    Ok(())
}
