//! The catalogue of faults and the script of each.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use primacy_scenarios::Scenario;

use super::context::{ETCD_PORTS, FaultContext};
use super::etcd;
use crate::host::Service;
use crate::host::volume::Volume;
use crate::lab::logs::RejoinMethod;
use crate::network::{NODES, Rule};
use crate::system::processes::{Signal, Target};
use crate::system::time::Timestamp;

/// A fault, with the limits that its outcome must meet.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    /// The descriptive name, such as `primary-host-loss`.
    pub name: &'static str,
    /// The short identifier, such as `B5`. It is accepted in place of the name, and names the report files.
    pub id: &'static str,
    /// A one-line description.
    pub title: &'static str,
    /// Whether acknowledged rows may be lost in asynchronous mode.
    pub may_lose: bool,
    /// Whether the primary may change.
    pub may_move: bool,
    /// The most expensive method that a node may need to rejoin the cluster.
    pub rejoin_limit: RejoinMethod,
    /// Whether writes must continue without an outage.
    pub seamless: bool,
    /// The steps that inject and repair the fault. The first recorded event is the time of the fault.
    pub script: Script,
}

impl Fault {
    /// Whether the fault starts from empty hosts instead of a running cluster.
    pub fn starts_empty(&self) -> bool {
        self.name == "bootstrap"
    }

    /// Whether the operator gives up rows that a primary has committed without a standby, as it may in the synchronous modes too.
    pub fn accepts_loss(&self) -> bool {
        self.id == "consent"
    }

    /// Whether the fault can run only in a lab with managed etcd.
    pub(crate) fn needs_managed_etcd(&self) -> bool {
        self.id.starts_with("A7") || self.id == "A3-election"
    }
}

/// The steps of a fault.
#[derive(Clone, Copy, Debug)]
pub enum Script {
    /// A function in this module.
    Code(fn(&mut FaultContext) -> Result<()>),
    /// A scenario file from `tests/scenarios`.
    Text(&'static Scenario),
}

/// All faults.
pub const ALL: &[Fault] = &[
    fault("bootstrap", "C1", "bootstrap three empty nodes", MAY_MOVE, bootstrap),
    fault("switchover", "C5", "switchover to a named standby", MAY_MOVE, switchover)
        .rejoin_by(RejoinMethod::Stream),
    fault(
        "switchover-during-partition",
        "C5-cut",
        "switchover 1 s after the other standby is partitioned",
        MAY_MOVE,
        switchover_during_partition,
    )
    .rejoin_by(RejoinMethod::Stream),
    fault("postmaster-crash", "B1", "kill -9 of the primary's postmaster", MAY_MOVE, |ctx| {
        kill(ctx, &[Target::Postmaster])
    }),
    fault("checkpointer-crash", "B2", "kill -9 of the primary's checkpointer", MAY_MOVE, |ctx| {
        kill(ctx, &[Target::Checkpointer])
    }),
    fault("agent-crash", "B3", "kill -9 of the primary's agent, restarted at once", NO_CHANGE, |ctx| {
        kill(ctx, &[Target::Agent])
    })
    .without_outage(),
    fault("agent-outage", "B3-away", "kill -9 of the primary's agent, down for 20 s", MAY_LOSE, agent_outage),
    fault("agent-freeze", "B4", "primary's agent frozen for 15 s", MAY_LOSE, agent_frozen),
    fault("guard-crash", "guard", "kill -9 of the primary's guard", MAY_LOSE, |ctx| {
        kill(ctx, &[Target::Guard])
    }),
    fault(
        "agent-and-guard-crash",
        "agent+guard",
        "kill -9 of the primary's agent and guard",
        MAY_LOSE,
        |ctx| kill(ctx, &[Target::Guard, Target::Agent]),
    ),
    fault(
        "primary-host-loss",
        "B5",
        "primary's host lost for 10 s; etcd leader elsewhere",
        MAY_LOSE,
        |ctx| primary_host_loss(ctx, false),
    ),
    fault(
        "primary-and-etcd-leader-loss",
        "B5-leader",
        "host of both the primary and the etcd leader lost for 10 s",
        MAY_LOSE,
        |ctx| primary_host_loss(ctx, true),
    ),
    fault(
        "primary-loss-replay-paused",
        "paused",
        "primary's host lost for 10 s; WAL replay paused on both standbys",
        MAY_LOSE,
        primary_loss_with_replay_paused,
    ),
    fault(
        "primary-partition",
        "B6",
        "primary's host partitioned for 15 s; etcd leader elsewhere",
        MAY_LOSE,
        |ctx| primary_partition(ctx, false),
    ),
    fault(
        "primary-and-etcd-leader-partition",
        "B6-leader",
        "host of both the primary and the etcd leader partitioned for 15 s",
        MAY_LOSE,
        |ctx| primary_partition(ctx, true),
    ),
    fault(
        "primary-cut-from-etcd",
        "B7",
        "primary's host cut off from etcd only, for 15 s",
        NO_CHANGE,
        primary_cut_from_etcd,
    )
    .without_outage(),
    fault(
        "postgres-freeze",
        "B8",
        "all PostgreSQL processes of the primary frozen for 20 s",
        MAY_LOSE,
        postgres_frozen,
    ),
    fault("disk-full", "disk-full", "primary's data and WAL volume full for 12 s", MAY_LOSE, disk_full),
    fault("standby-host-loss", "B10", "a standby's host lost for 10 s", NO_CHANGE, standby_host_loss)
        .rejoin_by(RejoinMethod::Stream)
        .without_outage(),
    fault("standby-crash", "B10-kill", "kill -9 of a standby's postmaster", NO_CHANGE, standby_killed)
        .rejoin_by(RejoinMethod::Stream)
        .without_outage(),
    fault(
        "standby-partition",
        "B10-cut",
        "a standby's host partitioned for 10 s",
        NO_CHANGE,
        standby_cut_off,
    )
    .rejoin_by(RejoinMethod::Stream)
    .without_outage(),
    fault(
        "standby-wal-removed",
        "B11",
        "a standby is down until the WAL it needs is removed",
        NO_CHANGE,
        standby_wal_removed,
    ),
    fault("standby-reinit", "reinit", "a standby is re-cloned on request", NO_CHANGE, standby_reinit)
        .without_outage(),
    fault("agent-stop", "stop", "SIGTERM to the primary's agent, down for 10 s", MAY_MOVE, agent_stopped)
        .rejoin_by(RejoinMethod::Stream),
    fault(
        "maintenance-outage",
        "C6",
        "primary's agent and all of etcd down for 10 s in maintenance mode",
        NO_CHANGE,
        maintenance_outage,
    )
    .without_outage(),
    fault(
        "maintenance-restart",
        "C6-restart",
        "pg_ctl restart of the primary in maintenance mode, then agent frozen 15 s",
        MAY_LOSE,
        maintenance_restart,
    ),
    fault(
        "agent-stop-postgres-frozen",
        "stop-hung",
        "primary's PostgreSQL frozen, then SIGTERM to its agent",
        MAY_LOSE,
        stopped_while_hung,
    ),
    fault("host-shutdown", "shutdown", "primary's host shut down for 10 s, agent first", MAY_MOVE, |ctx| {
        host_shut_down(ctx, true)
    })
    .rejoin_by(RejoinMethod::Stream),
    // The WAL senders receive SIGTERM too, so the standbys may miss the last WAL.
    fault(
        "host-shutdown-unordered",
        "shutdown-all",
        "SIGTERM to all processes of the primary's host at once, down for 10 s",
        MAY_LOSE,
        |ctx| host_shut_down(ctx, false),
    )
    .rejoin_by(RejoinMethod::Rewind),
    fault("etcd-leader-freeze", "A1", "etcd leader frozen for 10 s", NO_CHANGE, etcd::leader_freeze)
        .without_outage(),
    fault(
        "etcd-leader-partition",
        "A2",
        "host of the etcd leader and a standby partitioned for 10 s",
        NO_CHANGE,
        etcd::leader_partition,
    ),
    fault(
        "etcd-latency",
        "A3",
        "600 ms round trip between etcd members for at least 20 s",
        MAY_LOSE,
        etcd::latency,
    ),
    fault(
        "etcd-election-under-latency",
        "A3-election",
        "600 ms each way between the hosts' etcd ports, and the etcd leader killed",
        MAY_LOSE,
        etcd::election_under_latency,
    ),
    fault(
        "etcd-link-flapping",
        "A4-etcd",
        "all etcd traffic down 1.5 s and up 1.5 s, ten times",
        NO_CHANGE,
        etcd::link_flapping,
    )
    .without_outage(),
    fault(
        "etcd-slow-fsync",
        "A5",
        "each fsync of etcd takes 300 ms, for at least 20 s",
        NO_CHANGE,
        etcd::slow_fsync,
    ),
    fault(
        "etcd-member-data-loss",
        "A7-disk",
        "a standby's host returns without its etcd data",
        NO_CHANGE,
        etcd::member_data_loss,
    )
    .without_outage(),
    fault(
        "etcd-member-replacement",
        "A7",
        "a standby's etcd member is removed for good and a new one joins",
        NO_CHANGE,
        etcd::member_replacement,
    )
    .without_outage(),
    fault(
        "etcd-quorum-loss",
        "A7-quorum",
        "two etcd members lose their data, then primacy etcd recover",
        MAY_MOVE,
        etcd::quorum_loss,
    )
    .rejoin_by(RejoinMethod::Stream),
    fault(
        "etcd-snapshot-restore",
        "A7-restore",
        "etcd restored from a snapshot taken before a switchover",
        MAY_MOVE,
        etcd::snapshot_restore,
    )
    .rejoin_by(RejoinMethod::Stream),
    fault(
        "primary-link-flapping",
        "A4",
        "primary's network down 1.5 s and up 1.5 s, five times",
        MAY_LOSE,
        flapping,
    ),
    fault(
        "etcd-data-loss",
        "store-wiped",
        "all etcd keys deleted, then restored with primacy rebuild-store",
        MAY_MOVE,
        etcd::data_loss,
    )
    .rejoin_by(RejoinMethod::Stream),
    fault("etcd-outage", "A6", "all etcd members down for 20 s", NO_CHANGE, etcd::outage).without_outage(),
    fault(
        "failover-accept-loss",
        "consent",
        "primary's host lost with standbys 4 MiB behind, then a manual failover",
        MAY_LOSE,
        failover_accept_loss,
    ),
];

/// The faults that `cargo lab fault quick` runs.
pub(crate) const QUICK: &[&str] = &[
    "bootstrap",
    "postmaster-crash",
    "agent-crash",
    "primary-host-loss",
    "primary-and-etcd-leader-partition",
    "switchover",
];

/// Finds a fault by its name or its short identifier, ignoring case.
pub fn find(name: &str) -> Option<Fault> {
    ALL.iter()
        .copied()
        .find(|fault| fault.name.eq_ignore_ascii_case(name) || fault.id.eq_ignore_ascii_case(name))
}

/// Resolves command-line arguments: names, short identifiers, `all`, `etcd` or `quick`.
pub fn select(names: &[String], has_managed_etcd: bool) -> Result<Vec<Fault>> {
    let possible = || ALL.iter().filter(|fault| has_managed_etcd || !fault.needs_managed_etcd());
    let mut selected = Vec::new();
    for name in names {
        match name.as_str() {
            "all" => selected.extend(possible()),
            "etcd" => {
                selected.extend(possible().filter(|fault| fault.name.contains("etcd") || fault.id == "A4"))
            }
            "quick" => selected.extend(QUICK.iter().filter_map(|name| find(name))),
            name => selected.push(
                find(name).with_context(|| format!("unknown fault {name}; `cargo lab fault` lists them"))?,
            ),
        }
    }
    if let Some(fault) =
        selected.iter().find(|fault: &&Fault| fault.needs_managed_etcd() && !has_managed_etcd)
    {
        bail!("{} needs a lab that was started with --managed-etcd", fault.name);
    }
    Ok(selected)
}

/// The values of [`Fault::may_lose`] and [`Fault::may_move`].
type Limits = (bool, bool);
/// No rows may be lost, and the primary must not change.
const NO_CHANGE: Limits = (false, false);
/// No rows may be lost, but the primary may change.
const MAY_MOVE: Limits = (false, true);
/// The primary may change, and in asynchronous mode the last rows may be lost.
const MAY_LOSE: Limits = (true, true);

const fn fault(
    name: &'static str,
    id: &'static str,
    title: &'static str,
    (may_lose, may_move): Limits,
    script: fn(&mut FaultContext) -> Result<()>,
) -> Fault {
    let script = Script::Code(script);
    Fault { name, id, title, may_lose, may_move, rejoin_limit: RejoinMethod::Clone, seamless: false, script }
}

impl Fault {
    const fn rejoin_by(self, limit: RejoinMethod) -> Fault {
        Fault { rejoin_limit: limit, ..self }
    }

    const fn without_outage(self) -> Fault {
        Fault { seamless: true, ..self }
    }
}

fn kill(ctx: &mut FaultContext, targets: &[Target]) -> Result<()> {
    let primary = ctx.primary()?;
    ctx.signal(primary, targets, Signal::Kill)
}

fn agent_outage(ctx: &mut FaultContext) -> Result<()> {
    let primary = ctx.primary()?;
    ctx.lab().set_enabled(primary, Service::Agent, false)?;
    ctx.signal(primary, &[Target::Agent], Signal::Kill)?;
    ctx.sleep(20);
    ctx.start(primary, Service::Agent)
}

fn agent_frozen(ctx: &mut FaultContext) -> Result<()> {
    let primary = ctx.primary()?;
    ctx.signal(primary, &[Target::Agent], Signal::Stop)?;
    ctx.sleep(15);
    ctx.signal(primary, &[Target::Agent], Signal::Continue)
}

fn primary_host_loss(ctx: &mut FaultContext, with_etcd_leader: bool) -> Result<()> {
    let primary = ctx.primary()?;
    ctx.etcd().place_leader(primary, with_etcd_leader)?;
    ctx.power_off(primary)?;
    ctx.sleep(10);
    ctx.power_on(primary)
}

/// One standby must be promoted with the WAL it has received. The other follows only after its replay is
/// resumed.
fn primary_loss_with_replay_paused(ctx: &mut FaultContext) -> Result<()> {
    let primary = ctx.primary()?;
    let standbys = NODES.into_iter().filter(|host| *host != primary);
    ctx.etcd().place_leader(primary, false)?;
    for standby in standbys.clone() {
        ctx.clients.query(standby, "select pg_wal_replay_pause()")?;
    }
    ctx.write_wal(primary, 4 << 20)?;
    ctx.sleep(1);
    ctx.power_off(primary)?;
    ctx.sleep(10);
    ctx.power_on(primary)?;
    for standby in standbys {
        ctx.clients.query(standby, "select pg_wal_replay_resume() where pg_is_in_recovery()")?;
    }
    ctx.record_repair(Timestamp::now(), "WAL replay resumed");
    Ok(())
}

fn primary_partition(ctx: &mut FaultContext, with_etcd_leader: bool) -> Result<()> {
    let primary = ctx.primary()?;
    ctx.etcd().place_leader(primary, with_etcd_leader)?;
    ctx.isolate(primary)?;
    ctx.sleep(15);
    ctx.heal()
}

fn primary_cut_from_etcd(ctx: &mut FaultContext) -> Result<()> {
    let primary = ctx.primary()?;
    ctx.etcd().place_leader(primary, false)?;
    let rules = Rule::isolate(primary).into_iter().map(|rule| Rule { ports: ETCD_PORTS.to_vec(), ..rule });
    let at = ctx.lab().set_rules(rules.collect())?;
    ctx.record(at, format!("{primary} cut off from the other etcd members"));
    ctx.sleep(15);
    ctx.heal()
}

/// Moves a standby onto a small volume, switches over to it and fills the volume. Restores its storage
/// afterwards.
fn disk_full(ctx: &mut FaultContext) -> Result<()> {
    let before = ctx.primary()?;
    let host = before.others()[0];
    ctx.etcd().place_leader(host, false)?;
    ctx.lab().power(host, false)?;
    let volume = Volume::mount(&ctx.lab().name, host)?;
    ctx.lab().power(host, true)?;
    ctx.wait_until_streaming(host)?;
    // The primary checks only once per second which standbys are streaming.
    ctx.sleep(1);
    ctx.switchover(before, host)?;
    ctx.sleep(2);
    volume.fill()?;
    ctx.record(Timestamp::now(), format!("volume of {host} filled"));
    ctx.sleep(12);
    volume.free()?;
    ctx.record(Timestamp::now(), format!("space freed on {host}"));
    ctx.wait_until_streaming(host)?;
    ctx.lab().power(host, false)?;
    volume.unmount()?;
    ctx.power_on(host)
}

fn postgres_frozen(ctx: &mut FaultContext) -> Result<()> {
    let primary = ctx.primary()?;
    ctx.signal(primary, &Target::POSTGRES, Signal::Stop)?;
    ctx.sleep(20);
    if ctx.clients.with_history(|history| history.acks.last().is_none_or(|ack| ack.host == primary)) {
        ctx.problems.push(format!("the frozen primary {primary} was not replaced"));
    }
    ctx.lab().thaw(primary, &Target::POSTGRES);
    Ok(())
}

fn stopped_while_hung(ctx: &mut FaultContext) -> Result<()> {
    let primary = ctx.primary()?;
    ctx.signal(primary, &Target::POSTGRES, Signal::Stop)?;
    ctx.sleep(1);
    ctx.lab().set_enabled(primary, Service::Agent, false)?;
    ctx.signal(primary, &[Target::Agent], Signal::Terminate)?;
    ctx.sleep(15);
    ctx.lab().thaw(primary, &Target::POSTGRES);
    ctx.start(primary, Service::Agent)
}

fn standby_host_loss(ctx: &mut FaultContext) -> Result<()> {
    let standby = ctx.primary()?.others()[0];
    ctx.etcd().place_leader(standby, false)?;
    ctx.power_off(standby)?;
    ctx.sleep(10);
    ctx.power_on(standby)
}

fn standby_killed(ctx: &mut FaultContext) -> Result<()> {
    let standby = ctx.primary()?.others()[0];
    ctx.signal(standby, &[Target::Postmaster], Signal::Kill)
}

fn standby_cut_off(ctx: &mut FaultContext) -> Result<()> {
    let standby = ctx.primary()?.others()[0];
    ctx.etcd().place_leader(standby, false)?;
    ctx.isolate(standby)?;
    ctx.sleep(10);
    ctx.heal()
}

fn standby_wal_removed(ctx: &mut FaultContext) -> Result<()> {
    let primary = ctx.primary()?;
    let standby = primary.others()[0];
    ctx.etcd().place_leader(standby, false)?;
    ctx.power_off(standby)?;
    ctx.recycle_wal(primary)?;
    ctx.power_on(standby)
}

fn standby_reinit(ctx: &mut FaultContext) -> Result<()> {
    let standby = ctx.primary()?.others()[0];
    ctx.reinitialize(standby)
}

fn agent_stopped(ctx: &mut FaultContext) -> Result<()> {
    let primary = ctx.primary()?;
    ctx.lab().set_enabled(primary, Service::Agent, false)?;
    ctx.signal(primary, &[Target::Agent], Signal::Terminate)?;
    ctx.sleep(10);
    ctx.start(primary, Service::Agent)
}

/// In maintenance mode, stopping the primary's agent and all of etcd must not interrupt writes.
fn maintenance_outage(ctx: &mut FaultContext) -> Result<()> {
    let primary = ctx.primary()?;
    ctx.command(primary, &["pause", "--reason", "a new etcd"])?;
    ctx.lab().set_enabled(primary, Service::Agent, false)?;
    ctx.signal(primary, &[Target::Agent], Signal::Terminate)?;
    ctx.wait_for_agent_exit(primary);
    NODES.into_iter().try_for_each(|host| ctx.lab().set_enabled(host, Service::Etcd, false))?;
    NODES.into_iter().try_for_each(|host| ctx.signal(host, &[Target::Etcd], Signal::Kill))?;
    ctx.sleep(10);
    NODES.into_iter().try_for_each(|host| ctx.start(host, Service::Etcd))?;
    ctx.start(primary, Service::Agent)?;
    ctx.etcd().wait_until_complete()?;
    ctx.command(primary, &["resume"])
}

/// A PostgreSQL that an operator restarted in maintenance mode must be fenced again after `resume`.
fn maintenance_restart(ctx: &mut FaultContext) -> Result<()> {
    let primary = ctx.primary()?;
    ctx.command(primary, &["pause"])?;
    ctx.restart_with_pg_ctl(primary)?;
    ctx.command(primary, &["resume"])?;
    agent_frozen(ctx)
}

/// With `agent_first`, stops the agent before the other processes, as systemd does.
fn host_shut_down(ctx: &mut FaultContext, agent_first: bool) -> Result<()> {
    let primary = ctx.primary()?;
    if agent_first {
        ctx.lab().set_enabled(primary, Service::Agent, false)?;
        ctx.signal(primary, &[Target::Agent], Signal::Terminate)?;
        ctx.wait_for_agent_exit(primary);
    }
    ctx.shut_down(primary)?;
    ctx.sleep(10);
    ctx.power_on(primary)?;
    ctx.lab().set_enabled(primary, Service::Etcd, true)?;
    ctx.start(primary, Service::Agent)
}

fn flapping(ctx: &mut FaultContext) -> Result<()> {
    let host = ctx.primary()?;
    ctx.etcd().place_leader(host, true)?;
    for _ in 0..5 {
        ctx.isolate(host)?;
        std::thread::sleep(Duration::from_millis(1_500));
        ctx.heal()?;
        std::thread::sleep(Duration::from_millis(1_500));
    }
    Ok(())
}

/// The standbys lag too far for an automatic failover. `primacy failover` must refuse until `--accept-loss`
/// is given.
fn failover_accept_loss(ctx: &mut FaultContext) -> Result<()> {
    let primary = ctx.primary()?;
    ctx.etcd().place_leader(primary, false)?;
    ctx.cut_replication(primary)?;
    ctx.write_wal(primary, 4 << 20)?;
    // Wait until a heartbeat has published the primary's WAL position.
    ctx.sleep(3);
    ctx.power_off(primary)?;
    let expiry = Timestamp::now().plus(ctx.lease()?);
    ctx.sleep(12);
    ctx.expect_no_writes_after(expiry);
    let other = primary.others()[0];
    ctx.refused(other, &["failover"], "--accept-loss")?;
    ctx.command(other, &["failover", "--accept-loss"])?;
    ctx.power_on(primary)
}

fn switchover(ctx: &mut FaultContext) -> Result<()> {
    let primary = ctx.primary()?;
    let candidate = ctx.successor(primary);
    ctx.switchover(primary, candidate)
}

/// The partitioned standby cannot confirm the end of the WAL, and the switchover must not wait for it.
fn switchover_during_partition(ctx: &mut FaultContext) -> Result<()> {
    let primary = ctx.primary()?;
    let candidate = primary.others()[0];
    let third = NODES.into_iter().find(|host| ![primary, candidate].contains(host));
    let third = third.expect("there are three nodes");
    ctx.etcd().place_leader(third, false)?;
    ctx.isolate(third)?;
    ctx.sleep(1);
    ctx.switchover(primary, candidate)?;
    ctx.heal()
}

fn bootstrap(ctx: &mut FaultContext) -> Result<()> {
    let at = Timestamp::now();
    ctx.lab().start_agents()?;
    ctx.record(at, "agents started on three empty nodes");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ids_each_select_their_own_fault() {
        for fault in ALL {
            for name in [fault.name, fault.id, &fault.id.to_uppercase()] {
                let selected = select(&[name.to_owned()], true).expect(name);
                assert_eq!(selected.iter().map(|found| found.name).collect::<Vec<_>>(), [fault.name]);
            }
        }
        assert_eq!(find("b5-LEADER").map(|fault| fault.id), Some("B5-leader"));
        assert_eq!(find("B5").map(|fault| fault.name), Some("primary-host-loss"));
        assert!(select(&["B99".to_owned()], true).is_err());
    }

    #[test]
    fn external_etcd_excludes_the_faults_of_managed_etcd() {
        let has_restore = |managed| {
            select(&["all".to_owned()], managed).expect("all").iter().any(|it| it.id == "A7-restore")
        };
        assert_eq!((has_restore(true), has_restore(false)), (true, false));
        assert!(select(&["A7-restore".to_owned()], false).is_err());
    }

    #[test]
    fn released_ids_are_still_accepted() {
        let released = "C1 C5 C5-cut B1 B2 B3 B3-away B4 guard agent+guard B5 B5-leader paused B6 B6-leader \
                        B7 B8 disk-full B10 B10-kill B10-cut B11 reinit stop C6 C6-restart stop-hung \
                        shutdown shutdown-all A1 A2 A3 A4 store-wiped A6 consent";
        for id in released.split(' ') {
            assert_eq!(find(id).map(|fault| fault.id), Some(id));
        }
        let quick = select(&["quick".to_owned()], false).expect("the quick faults");
        assert_eq!(
            quick.iter().map(|fault| fault.id).collect::<Vec<_>>(),
            ["C1", "B1", "B3", "B5", "B6-leader", "C5"]
        );
    }
}
