//! The log messages for events.

use super::event::{Eligibility, Event, NeedsOperator, RecoveryReason};
use super::instance::Foreign;
use super::records::Refusal;
use core::fmt;

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Event::Consented { ours, published } => write!(
                f,
                "manual failover to this node accepted; its WAL ends at {ours} and the old leader last reported \
                 {published}; commits after this node's position will be lost"
            ),
            Event::LeaseExpired { holder, after } => {
                write!(
                    f,
                    "the lease of leader {holder} expired (no heartbeat for {after}); starting a failover election"
                )
            }
            Event::SawRelease { holder } => write!(f, "leader {holder} released its lease; starting an election"),
            Event::LeaderUnresponsive { holder } => write!(
                f,
                "leader {holder} missed its heartbeats and does not answer a direct probe; stopping replication from it \
                 and starting a failover election"
            ),
            Event::ClaimsLease { epoch, right, position } => {
                write!(
                    f,
                    "requesting the leader lease for timeline {epoch} {right}; local WAL ends at {position}"
                )
            }
            Event::NotBest { best, theirs, ours } if theirs == ours => write!(
                f,
                "waiting for {best} to be promoted: it has the same WAL ({ours}) and ranks first by priority or name"
            ),
            Event::NotBest { best, theirs, ours } => {
                write!(f, "waiting for {best} to be promoted: its WAL ends at {theirs}, this node's at {ours}")
            }
            Event::TooFarBehind { behind, bound } => write!(
                f,
                "not promoting this node: it is {behind} bytes behind the old leader and maximum_lag_on_failover is \
                 {bound}; start the old leader, which loses nothing, or accept the data loss with \
                 `primacy failover`"
            ),
            Event::LacksWalSeals { have, needed } => write!(
                f,
                "waiting for more standbys: a failover without data loss needs the WAL positions of {needed} members, \
                 and {have} reported so far"
            ),
            Event::LeaderAlive { holder } => write!(f, "leader {holder} is alive; election cancelled"),
            Event::LostElection { to } => write!(f, "{to} won the election and is the new leader"),
            Event::ClaimedBootstrap => f.write_str("the cluster is new; this node will bootstrap it"),
            Event::Elected { epoch, .. } if epoch.0 == 1 => {
                f.write_str("acquired the leader lease; starting PostgreSQL as the first primary")
            }
            Event::Elected { epoch, .. } => write!(f, "acquired the leader lease; promoting to timeline {epoch}"),
            Event::Resumed { epoch } => write!(f, "resumed the leader lease on timeline {epoch}"),
            Event::BecamePrimary { epoch, fork } if fork.epoch.0 == 0 => {
                write!(f, "this node is now the primary on timeline {epoch}")
            }
            Event::BecamePrimary { epoch, fork } => {
                write!(f, "this node is now the primary on timeline {epoch}, which branched at {fork}")
            }
            Event::HeartbeatMissed { authority_left } => write!(
                f,
                "etcd did not confirm the heartbeat; retrying, the leader lease expires in {authority_left}"
            ),
            Event::EnteredFailsafe => f.write_str("etcd unreachable; staying primary in failsafe mode"),
            Event::PrimaryDied { restart } => {
                write!(f, "PostgreSQL on the primary exited unexpectedly; restarting it (attempt {restart})")
            }
            Event::SwitchoverRefused { why } => write!(f, "switchover refused: {why}"),
            Event::LeaseEnds { fence_in } => write!(
                f,
                "could not renew the leader lease in etcd; stopping the primary before it is fenced in {fence_in}"
            ),
            Event::LostLease { to: Some(to) } => {
                write!(f, "lost the leader lease to {to}; fencing this node by killing PostgreSQL")
            }
            Event::LostLease { to: None } => f.write_str("lost the leader lease; fencing this node by killing PostgreSQL"),
            Event::PrimaryGivenUp => f.write_str(
                "PostgreSQL is not running as the primary and will not be restarted in that role; releasing the leader \
                 lease for a failover",
            ),
            Event::PrimaryHangs { unproved } => write!(
                f,
                "the primary has been unresponsive for {unproved}; killing PostgreSQL and releasing the leader lease for \
                 a failover"
            ),
            Event::DiskFull { to } => write!(f, "the primary's disk is full; switching over to {to}"),
            Event::GuardLost => f.write_str("the guard process is gone; killing PostgreSQL, which must not run without fencing"),
            Event::UnorderedPromotion { position } => write!(
                f,
                "PostgreSQL is writable at {position} but was not promoted under the current leader lease; killing it to \
                 prevent split brain"
            ),
            Event::WrongTimeline { found, wanted } => {
                write!(f, "promotion ended on timeline {found} instead of {wanted}; killing PostgreSQL")
            }
            Event::HandsOver { to: Some(to) } => write!(f, "switching over to {to}; stopping the primary"),
            Event::HandsOver { to: None } => f.write_str("switching over to any eligible standby; stopping the primary"),
            Event::Released { clean: true } => f.write_str("released the leader lease after a clean shutdown"),
            Event::Released { clean: false } => f.write_str("released the leader lease; PostgreSQL did not shut down cleanly"),
            Event::Follows { source, epoch } => {
                write!(f, "following primary {source} on timeline {epoch} as a standby")
            }
            Event::CannotRewind { epoch, position, left: Some(left) } => write!(
                f,
                "local WAL ends at {position} but diverged from timeline {epoch} at {left}, and pg_rewind cannot be used; \
                 quarantining the data directory and re-cloning"
            ),
            Event::CannotRewind { epoch, position, left: None } => write!(
                f,
                "local WAL, which ends at {position}, is not part of the history of timeline {epoch}; quarantining the \
                 data directory and re-cloning"
            ),
            Event::Rewinds { to, left, position } => write!(
                f,
                "local WAL ends at {position} but diverged from primary {to} at {left}; running pg_rewind"
            ),
            Event::Rewound { epoch } => write!(f, "pg_rewind finished; this node can follow timeline {epoch}"),
            Event::WalMissing { source, position } => write!(
                f,
                "the WAL after {position} is no longer available on {source} or in the archive; quarantining the data \
                 directory and re-cloning"
            ),
            Event::Reinitializes { source, position } => write!(
                f,
                "reinit requested; quarantining the data directory (WAL ends at {position}) and re-cloning from {source}"
            ),
            Event::Restarts => f.write_str("restart of PostgreSQL requested"),
            Event::Failed { op, why } => write!(f, "could not {op}: {why}"),
            Event::Halted { why } => write!(f, "needs an operator: {why}"),
            Event::FencingDisabled => f.write_str(
                "maintenance mode on; automatic failover and fencing are disabled, and PostgreSQL keeps running without \
                 the agent or etcd",
            ),
            Event::FencingEnabled => f.write_str("maintenance mode off; automatic failover and fencing are active"),
            Event::LeaseLostInMaintenance => {
                f.write_str("etcd lost the leader lease record during maintenance mode; leaving PostgreSQL as it is")
            }
            Event::LeaderMissing { holder } => write!(
                f,
                "leader {holder} sends no heartbeats after maintenance mode and may be running unfenced; start its \
                 agent, or stop its PostgreSQL and run `primacy failover`"
            ),
            Event::Detached => f.write_str("agent exiting in maintenance mode; leaving PostgreSQL as it is"),
            Event::Stopped => f.write_str("PostgreSQL is stopped; agent exiting"),
            Event::CrashFailover { replay_bytes } => write!(
                f,
                "crash recovery would replay {} MB of WAL; failing over to a synchronous standby, which has every commit \
                 and slot. Set primary_start_timeout to wait for the recovery",
                replay_bytes >> 20
            ),
            Event::NoSuccessor { .. } => f.write_str(
                "PostgreSQL is not responding, but no other member could be elected; keeping it running. Check its \
                 storage and its address, or start the missing standbys. If neither helps, `primacy failover \
                 --accept-loss` promotes a standby that may lack commits",
            ),
            Event::AwaitsStandby { standby, timeout } => write!(
                f,
                "waiting up to {timeout} for {standby} to receive the WAL before shutting down; after that, it can lack \
                 the last commits"
            ),
            Event::SwitchoverPostponed => {
                f.write_str("postponed the switchover, because it would abort transactions through PgBouncer")
            }
            Event::CommitsStayInSite { site } => write!(
                f,
                "commits do not reach another site, because no standby outside {site} is streaming and has caught up; the \
                 loss of {site} would need an operator. `primacy doctor` shows the state of each site"
            ),
            Event::CommitsReachOtherSite => f.write_str("each commit reaches another site again"),
            Event::CommitsAlone => f.write_str(
                "no standby is streaming, so this primary commits alone: the loss of its disk would lose commits, and there \
                 is no automatic failover. `primacy doctor` shows the state of the standbys",
            ),
            Event::CommitsReplicated => f.write_str("each commit waits for a standby again"),
            Event::LacksWal { end, flushed } => write!(
                f,
                "the WAL of this member ends at {end}, but the cluster had flushed it up to {flushed}; a member that has more \
                 leads instead, if there is one. Storage has lost or damaged WAL; see \"Storage has lost WAL\" in \
                 /usr/share/primacy/docs/operations/runbook.md"
            ),
            Event::LimitsRestart => f.write_str(
                "WAL replay is paused because a limit such as max_connections is lower than on the primary; restarting \
                 PostgreSQL with the primary's values",
            ),
            Event::StoppedForSpace => {
                f.write_str("the disk is full; stopping this standby until there is space or an election needs it")
            }
            Event::AddressLost => f.write_str(
                "PostgreSQL cannot be reached at postgresql.connect_address; stopping it and releasing the leader lease for \
                 a failover",
            ),
            Event::RevertedPrimary => f.write_str(
                "PostgreSQL was started manually on an older copy of the data directory, such as a restored snapshot; \
                 stopping it, because it overwrites WAL that the standbys and the archive have. After `primacy resume`, a \
                 standby takes over; see \"Data directory is an older copy\" in /usr/share/primacy/docs/operations/runbook.md",
            ),
            Event::StorageFailed => f.write_str(
                "a volume of PostgreSQL is read-only or returns I/O errors; stopping PostgreSQL and releasing the leader \
                 lease for a failover",
            ),
            Event::PrimaryUnfit { to } => write!(
                f,
                "this member would answer wrongly, so it passes its WAL to {to} by a switchover; `primacy doctor` has the reason"
            ),
            Event::CutOff { to } => write!(
                f,
                "this member cannot reach the store, but the standbys can; switching over to {to}. This member rejoins when \
                 its access to the store is restored"
            ),
            Event::TtlPending { current, pending } => write!(
                f,
                "ttl stays {current} in maintenance mode; the new value of {pending} takes effect after `primacy resume`"
            ),
            Event::PrimarySuspended { timeout } => write!(
                f,
                "fencing: the leader lease was not renewed in time; asking the guard to suspend PostgreSQL for up to \
                 {timeout}, so that it can resume unless another member takes over"
            ),
            Event::PrimaryResumed => {
                f.write_str("the leader lease is renewed, and no other member has taken over; resuming PostgreSQL")
            }
            Event::LeftSync => f.write_str("handed the synchronous role over for the restart"),
            Event::SlotRestart { postponed: false } => {
                f.write_str("restarting PostgreSQL to load the copies of logical slots")
            }
            Event::SlotRestart { postponed: true } => f.write_str(
                "not restarting PostgreSQL to load the copy of a logical slot, because the leader has not chosen another \
                 synchronous standby; retrying later",
            ),
            Event::CrashRecovery { reason } => {
                write!(f, "starting crash recovery instead of a failover, because {reason}")
            }
        }
    }
}

impl fmt::Display for RecoveryReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => f.write_str("the WAL and the slots could not be compared with the standbys"),
            Self::Standbys => f.write_str("too few standbys answer or one has much WAL to replay"),
            Self::QuorumChanges => f.write_str("the set of electable standbys is changing"),
            Self::Commit => f.write_str("the standbys may lack a commit"),
            Self::Slot { slot, standby } => write!(f, "{standby} has no ready copy of slot {slot}"),
        }
    }
}

impl fmt::Display for Eligibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Eligibility::Leader => "as the previous leader",
            Eligibility::Listed => "as the best asynchronous standby",
            Eligibility::Complete => "as a member with all acknowledged commits",
            Eligibility::Sealed => "as the best synchronous standby",
            Eligibility::HandedOver => "as a standby with all WAL of the stopped primary",
            Eligibility::Consented => "by manual failover",
        })
    }
}

impl fmt::Display for NeedsOperator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            NeedsOperator::StoreWentBack { seen, found } if seen.0 > 0 && found.0 == 0 => {
                return write!(
                    f,
                    "etcd was wiped or restored from an old backup: it has no timeline, but a member has seen timeline {seen}. If \
                     the cluster was removed for a restore, stop all agents, move the old data and run \
                     directories away on every host, and repeat `primacy remove --for-restore`. Otherwise, if scope, namespace and etcd3 are \
                     correct, stop all agents, run `primacy rebuild-store` on the member with the most WAL, and start the agents"
                );
            }
            NeedsOperator::StoreWentBack { seen, found } if seen > found => {
                return write!(
                    f,
                    "etcd was wiped or restored from an old backup: its latest timeline is {found}, but timeline {seen} \
                     has existed; if scope, namespace and etcd3 are correct, stop all agents, run `primacy \
                     rebuild-store` on the member with the most WAL, and start the agents"
                );
            }
            NeedsOperator::StoreWentBack { .. } => {
                "etcd was restored from an old backup: its records are older than those that this member has seen; stop all \
                 agents, run `primacy rebuild-store` on the member with the most WAL, and start the agents"
            }
            NeedsOperator::OtherSystem { ours, clusters } => {
                return write!(
                    f,
                    "the data directory has system identifier {ours}, but the cluster has {clusters}; correct scope or \
                     postgresql.data_dir, or move the directory away to re-clone; then restart the agent"
                );
            }
            NeedsOperator::ForeignData(Foreign::NotPostgres) => {
                "the data directory is not empty and is not a PostgreSQL data directory; move its contents away or \
                 correct postgresql.data_dir; then restart the agent"
            }
            NeedsOperator::ForeignData(Foreign::OtherVersion) => {
                "the data directory belongs to another major version of PostgreSQL; correct postgresql.bin_dir or \
                 upgrade the data; then restart the agent"
            }
            NeedsOperator::ForeignData(Foreign::Damaged) => {
                "pg_control is missing or damaged, and this data directory may hold the only copy of some commits; \
                 restore the file, or move the directory away to re-clone; then restart the agent"
            }
            NeedsOperator::ForeignData(Foreign::RunsElsewhere) => {
                "a PostgreSQL server that this agent did not start is using the data directory; stop that server, \
                 then restart the agent"
            }
            NeedsOperator::UnknownData => {
                "the data directory was not created by Primacy, and etcd has no cluster in this scope; to import the \
                 data, stop the agent and run `primacy adopt`; otherwise correct scope, etcd3 or postgresql.data_dir, \
                 or move the directory away; then restart the agent"
            }
            NeedsOperator::PromotedByHand => {
                "this server was promoted outside Primacy, or started manually on an older copy of its data \
                 directory. It stays stopped, because it may hold commits that no other member \
                 has; it rejoins once another member is primary, or see the runbook to keep its data"
            }
            NeedsOperator::Deserted => {
                "the leader's agent did not return after maintenance mode, and its PostgreSQL may be running unfenced; \
                 start that agent, or make sure that its PostgreSQL stays stopped and run `primacy failover`"
            }
            NeedsOperator::ForeignCluster => {
                "another cluster manager, such as Patroni, has initialized this scope in etcd; to take over its \
                 cluster, stop all members and run `primacy adopt`; otherwise change scope or namespace and restart \
                 the agent"
            }
        })
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::NoCandidate => {
                "no eligible standby is streaming from the primary within maximum_lag_on_failover"
            }
            Refusal::NotStreaming => {
                "the candidate is not streaming from the primary, or is a delayed standby"
            }
            Refusal::TooFarBehind => "the candidate's lag exceeds maximum_lag_on_failover",
            Refusal::Unfit => {
                "the candidate has corrupt pages, or lacks a locale or library; see `primacy doctor`"
            }
            Refusal::NotEligible => "the candidate is tagged nofailover or is not a synchronous standby",
        })
    }
}
