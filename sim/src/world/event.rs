//! The events and faults of a simulated world.

use primacy_core::store::Target;
use primacy_core::{Command, OpId};
use serde::{Deserialize, Serialize};
use std::fmt;
/// The number of a host, from 0. Its node is named `a`, `b`, `c`, …
pub type HostId = u8;

/// Identifies a message in flight.
pub type MessageId = u32;

/// One end of a network link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Site {
    /// A host, including its agent and its PostgreSQL.
    Host(HostId),
    /// The store.
    Store,
}

/// One step of a world. [`World::apply`](super::World::apply) performs it, and
/// [`World::events`](super::World::events) lists the enabled ones.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// Time passes: microseconds in the simulator, ticks in the model.
    Advance(u64),
    /// One tick passes on all clocks except this host's.
    AdvanceBut(HostId),
    /// The agent's timer fires, at or after its deadline.
    Wake(HostId),
    /// A message arrives.
    Deliver(MessageId),
    /// A message is lost.
    Lose(MessageId),
    /// This store request and its response may be delayed arbitrarily or lost. Only for models that otherwise
    /// answer requests at once.
    Stall(MessageId),
    /// A store request times out.
    Expire(HostId, OpId),
    /// The PostgreSQL operation completes, if it is still running.
    Perform(HostId, OpId),
    /// The PostgreSQL operation fails, if it is still running.
    Fail(HostId, OpId),
    /// The PostgreSQL operation takes effect but is reported as failed, because its result was late or lost.
    Unheard(HostId, OpId),
    /// The guard's kill deadline expires and it kills PostgreSQL.
    GuardFires(HostId),
    /// The agent probes its PostgreSQL.
    #[serde(rename = "look")]
    Probe(HostId),
    /// The agent's probe of its PostgreSQL times out.
    #[serde(rename = "look_fails")]
    ProbeFails(HostId),
    /// A standby receives all WAL that its upstream has.
    Replicate(HostId),
    /// A standby finishes replaying its local WAL and accepts connections.
    Replayed(HostId),
    /// The agent probed a leader that its node suspects, and got an answer (`true`) or none, possibly a false
    /// alarm. An agent that suspects no leader looks for a successor instead, if its node needs one.
    Contact(HostId, bool),
    /// A client commits a row at this host.
    Commit(HostId),
    /// Sessions that outlived their postmaster exit.
    OrphansEnd(HostId),
    /// A fault or a repair.
    Fault(Fault),
    /// An operator sends a command to this host's agent.
    Operate(HostId, Command),
}

/// An instantaneous fault, repair or manual intervention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// The agent's process is killed.
    AgentDies(HostId),
    /// The agent is killed right after its running operation has taken effect.
    AgentDiesAfterOrder(HostId),
    /// The agent will be killed during its next rewind and restarted at once.
    AgentDiesRewinding(HostId),
    /// An operator will request a reinit, without accepting data loss, when a rewind fails on this host.
    OperatorImpatient(HostId),
    /// The service manager starts the agent.
    AgentStarts(HostId),
    /// An operator doubles the TTL in this host's configuration file, or reverts that. The next agent reads
    /// it.
    TtlChanged(HostId),
    /// An operator turns synchronous mode off in this host's configuration file, or on again. The next agent
    /// reads it.
    ModeChanged(HostId),
    /// The agent is stopped (SIGSTOP).
    AgentFreezes(HostId),
    /// The agent will be stopped right after its next store request, and finds the response when it resumes.
    AgentFreezesAsking(HostId),
    /// The agent resumes (SIGCONT).
    AgentThaws(HostId),
    /// All processes of the instance die.
    PostgresDies(HostId),
    /// All processes of the instance are stopped (SIGSTOP).
    PostgresHangs(HostId),
    /// The instance's processes resume (SIGCONT).
    PostgresGoesOn(HostId),
    /// Disk I/O on this host blocks.
    StorageHangs(HostId),
    /// Disk I/O completes again.
    StorageGoesOn(HostId),
    /// An operator pauses WAL replay. A real standby streams until its connection breaks; here it breaks at
    /// once.
    ReplayPaused(HostId),
    /// WAL replay resumes.
    ReplayResumed(HostId),
    /// A standby stays connected but receives no WAL.
    WalStalls(HostId),
    /// The standby receives WAL again.
    WalFlows(HostId),
    /// Sessions on this host do not wait for standbys: they lowered `synchronous_commit`, or their waits are
    /// cancelled.
    WaitsCancelled(HostId),
    /// Sessions wait for synchronous standbys again.
    WaitsKept(HostId),
    /// Disk I/O on this host becomes slow.
    StorageSlow(HostId),
    /// Disk I/O returns to normal speed.
    StorageQuick(HostId),
    /// The host's disk becomes full.
    StorageFull(HostId),
    /// The host's disk has free space again.
    StorageFreed(HostId),
    /// From now on PostgreSQL refuses to start: a setting, a library or a certificate is wrong.
    PostgresRefuses(HostId),
    /// From now on PostgreSQL dies soon after each start.
    PostgresKeepsDying(HostId),
    /// One of the crashes that [`Fault::PostgresKeepsDying`] causes.
    PostgresDiesAgain(HostId),
    /// An operator fixes the cause of PostgreSQL's failed starts or repeated crashes.
    PostgresMended(HostId),
    /// The guard is killed; the postmaster dies with it, its sessions a moment later.
    GuardDies(HostId),
    /// The host loses power.
    HostDies(HostId),
    /// The host is started.
    HostStarts(HostId),
    /// The storage of a host without power loses the last writes it had confirmed.
    WritesLost(HostId),
    /// PostgreSQL crashes if it runs, and loses this many flushed records. Unlike after [`Fault::WritesLost`], all commits remain
    /// required, so another member must have them.
    WalLost(HostId, u8),
    /// The same, but only the first of those records is damaged. The WAL seems complete until recovery ends there.
    WalDamaged(HostId, u8),
    /// The host is suspended. Its clock keeps counting, but no process runs.
    HostSuspends(HostId),
    /// The host wakes up.
    HostWakes(HostId),
    /// The link from the first site to the second drops all messages.
    Cut(Site, Site),
    /// The link from the first site to the second works again.
    Heal(Site, Site),
    /// The store loses its quorum.
    StoreDown,
    /// The store regains its quorum.
    StoreUp,
    /// The agent's watch is interrupted, and the events in flight are lost.
    WatchBreaks(HostId),
    /// The Patroni-compatible leader key disappears: an operator deletes it, or its etcd lease expires or is
    /// revoked.
    LeaderKeyGone,
    /// The `pg_control` of a stopped instance is lost.
    ControlLost(HostId),
    /// An operator restores `pg_control` and restarts the agent.
    ControlPutBack(HostId),
    /// All keys are deleted.
    StoreWiped,
    /// An operator takes a backup of the store.
    StoreBackedUp,
    /// The store is restored from its last backup.
    StoreRestored,
    /// If a node reports a store rollback, an operator rebuilds the store from one data
    /// directory.
    StoreRebuilt,
    /// Every primary recycles the WAL that it does not need itself.
    WalRecycled,
    /// An operator promotes the instance with `pg_ctl`, bypassing the agent.
    PromotedByHand(HostId),
    /// An operator turns maintenance mode on.
    Paused,
    /// An operator turns maintenance mode off.
    Resumed,
    /// In maintenance mode, an operator stops the instance.
    StoppedByHand(HostId),
    /// In maintenance mode, an operator starts the instance again, unless its guard has a kill deadline.
    StartedByHand(HostId),
    /// The primary keeps working, but the agent's statements time out.
    PrimarySlows(HostId),
    /// A standby keeps streaming, but accepts no SQL.
    StandbyLosesSql(HostId),
    /// SQL works again; on a standby only if it streams from a primary.
    SqlReturns(HostId),
    /// A server restored from a backup archives the next timeline number. The leader reserves that number, so
    /// that elections skip it.
    RestoreDrill,
}

/// A host's name: a, b, c, …
pub fn name(host: HostId) -> char {
    char::from(b'a' + host)
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Site::Host(host) => write!(f, "{}", name(*host)),
            Site::Store => f.write_str("store"),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Event::Advance(by) => write!(f, "time advances by {by}"),
            Event::AdvanceBut(host) => {
                write!(f, "time advances by 1, except on the clock of {}", name(*host))
            }
            Event::Wake(host) => write!(f, "the timer of {} fires", name(*host)),
            Event::Deliver(id) => write!(f, "message {id} arrives"),
            Event::Lose(id) => write!(f, "message {id} is lost"),
            Event::Stall(id) => write!(f, "message {id} is delayed"),
            Event::Expire(host, op) => write!(f, "store request {} of {} times out", op.0, name(*host)),
            Event::Perform(host, op) => write!(f, "operation {} of {} completes", op.0, name(*host)),
            Event::Fail(host, op) => write!(f, "operation {} of {} fails", op.0, name(*host)),
            Event::Unheard(host, op) => {
                write!(f, "operation {} of {} takes effect but is reported as failed", op.0, name(*host))
            }
            Event::GuardFires(host) => write!(f, "the guard of {} kills PostgreSQL", name(*host)),
            Event::Probe(host) => write!(f, "{} probes its PostgreSQL", name(*host)),
            Event::ProbeFails(host) => write!(f, "the PostgreSQL probe of {} times out", name(*host)),
            Event::Replicate(host) => write!(f, "{} receives WAL", name(*host)),
            Event::Replayed(host) => write!(f, "{} has replayed its own WAL", name(*host)),
            Event::Contact(host, true) => write!(f, "{} reaches the leader", name(*host)),
            Event::Contact(host, false) => write!(f, "{} cannot reach the leader", name(*host)),
            Event::Commit(host) => write!(f, "a client commits on {}", name(*host)),
            Event::OrphansEnd(host) => write!(f, "the orphaned sessions on {} exit", name(*host)),
            Event::Fault(fault) => write!(f, "{fault}"),
            Event::Operate(host, command) => {
                write!(f, "an operator asks {} to {}", name(*host), command_text(command))
            }
        }
    }
}

fn command_text(command: &Command) -> String {
    let loss = |consent: bool| if consent { ", accepting data loss" } else { "" };
    match command {
        Command::Switchover { to: Target::Member(target), .. } => format!("switch over to {target}"),
        Command::Switchover { to: Target::Site { site }, .. } => format!("switch over to site {site}"),
        Command::Switchover { to: Target::Best, .. } => "switch over".into(),
        Command::Failover { consent } => format!("become primary{}", loss(*consent)),
        Command::Reinit { consent } => format!("re-clone{}", loss(*consent)),
        Command::Restart => "restart PostgreSQL".into(),
        Command::FailsafeRequest { epoch, .. } => format!("grant failsafe mode for epoch {epoch}"),
        Command::Pause(true) => "enter maintenance mode".into(),
        Command::Pause(false) => "leave maintenance mode".into(),
        Command::Shutdown => "shut down".into(),
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let on = |host: &HostId, text: &str| text.replace("HOST", &name(*host).to_string());
        let text = match self {
            Fault::AgentDies(host) => on(host, "the agent of HOST dies"),
            Fault::AgentDiesAfterOrder(host) => on(host, "the agent of HOST dies after its operation"),
            Fault::AgentDiesRewinding(host) => on(host, "the agent of HOST will die during pg_rewind"),
            Fault::OperatorImpatient(host) => {
                on(host, "an operator will request a reinit of HOST if a rewind fails")
            }
            Fault::TtlChanged(host) => on(host, "an operator changes the ttl of HOST"),
            Fault::ModeChanged(host) => on(host, "an operator changes the synchronous mode of HOST"),
            Fault::AgentStarts(host) => on(host, "the agent of HOST starts"),
            Fault::AgentFreezes(host) => on(host, "the agent of HOST freezes"),
            Fault::AgentFreezesAsking(host) => {
                on(host, "the agent of HOST will freeze after its next store request")
            }
            Fault::AgentThaws(host) => on(host, "the agent of HOST resumes"),
            Fault::PostgresDies(host) => on(host, "PostgreSQL on HOST dies"),
            Fault::PostgresHangs(host) => on(host, "PostgreSQL on HOST hangs"),
            Fault::PostgresGoesOn(host) => on(host, "PostgreSQL on HOST resumes"),
            Fault::StorageHangs(host) => on(host, "the storage of HOST hangs"),
            Fault::StorageGoesOn(host) => on(host, "the storage of HOST responds again"),
            Fault::ReplayPaused(host) => on(host, "an operator pauses replay on HOST"),
            Fault::ReplayResumed(host) => on(host, "replay on HOST resumes"),
            Fault::WalStalls(host) => on(host, "HOST stays connected but receives no WAL"),
            Fault::WalFlows(host) => on(host, "HOST receives WAL again"),
            Fault::WaitsCancelled(host) => on(host, "commits on HOST stop waiting for synchronous standbys"),
            Fault::WaitsKept(host) => on(host, "commits on HOST wait for synchronous standbys again"),
            Fault::StorageSlow(host) => on(host, "the storage of HOST is slow"),
            Fault::StorageQuick(host) => on(host, "the storage of HOST is fast again"),
            Fault::StorageFull(host) => on(host, "the storage of HOST is full"),
            Fault::StorageFreed(host) => on(host, "the storage of HOST has free space again"),
            Fault::PostgresRefuses(host) => on(host, "PostgreSQL on HOST will fail to start"),
            Fault::PostgresKeepsDying(host) => on(host, "PostgreSQL on HOST will die after each start"),
            Fault::PostgresDiesAgain(host) => on(host, "PostgreSQL on HOST dies again"),
            Fault::PostgresMended(host) => on(host, "PostgreSQL on HOST is repaired"),
            Fault::GuardDies(host) => on(host, "the guard of HOST dies"),
            Fault::HostDies(host) => on(host, "host HOST dies"),
            Fault::WritesLost(host) => on(host, "the storage of HOST has lost confirmed writes"),
            Fault::WalLost(host, _) => on(host, "the storage of HOST loses the end of the WAL"),
            Fault::WalDamaged(host, _) => on(host, "the storage of HOST damages a record of the WAL"),
            Fault::HostStarts(host) => on(host, "host HOST starts"),
            Fault::HostSuspends(host) => on(host, "host HOST is suspended"),
            Fault::HostWakes(host) => on(host, "host HOST wakes up"),
            Fault::Cut(from, to) => format!("link {from} -> {to} is cut"),
            Fault::Heal(from, to) => format!("link {from} -> {to} is restored"),
            Fault::PrimarySlows(host) => on(host, "SQL times out on the primary HOST"),
            Fault::StandbyLosesSql(host) => on(host, "the standby on HOST accepts no SQL"),
            Fault::SqlReturns(host) => on(host, "SQL works again on HOST"),
            Fault::StoreDown => "the store is down".to_owned(),
            Fault::StoreUp => "the store is up again".to_owned(),
            Fault::WatchBreaks(host) => on(host, "the watch of HOST breaks"),
            Fault::RestoreDrill => "a restored backup archives the next timeline".to_owned(),
            Fault::LeaderKeyGone => "the leader key is deleted".to_owned(),
            Fault::ControlLost(host) => on(host, "the pg_control of HOST is lost"),
            Fault::ControlPutBack(host) => on(host, "an operator restores the pg_control of HOST"),
            Fault::StoreWiped => "all keys of the store are deleted".to_owned(),
            Fault::StoreBackedUp => "an operator backs up the store".to_owned(),
            Fault::StoreRestored => "the store is restored from its last backup".to_owned(),
            Fault::StoreRebuilt => "an operator rebuilds the store from one data directory".to_owned(),
            Fault::WalRecycled => "every primary recycles old WAL".to_owned(),
            Fault::PromotedByHand(host) => on(host, "an operator promotes HOST manually"),
            Fault::Paused => "an operator turns maintenance mode on".to_owned(),
            Fault::Resumed => "an operator turns maintenance mode off".to_owned(),
            Fault::StoppedByHand(host) => on(host, "an operator stops PostgreSQL on HOST"),
            Fault::StartedByHand(host) => on(host, "an operator starts PostgreSQL on HOST"),
        };
        f.write_str(&text)
    }
}
