//! What the promotion of a standby cluster would lose.

use super::upstream::{OtherSystem, Risk, Server, Severity, Upstream, answers};
use crate::protocol::instance::Data;
use crate::rules::standby_cluster::divergence;
use crate::types::{Epoch, Lsn, Name, Position, SystemId};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// What is known before the promotion of a standby cluster.
#[derive(Clone, Debug)]
pub struct Promotion {
    /// The cluster's system identifier.
    pub system: SystemId,
    /// Where the standby leader's WAL ends.
    pub end: Lsn,
    /// The standby leader's WAL, if it has answered.
    pub own: Option<Data>,
    /// The last record of that WAL is a shutdown checkpoint.
    pub has_shutdown: bool,
    /// It ends on a timeline that this cluster has written before its demotion, or that is unknown.
    pub is_own_timeline: bool,
    /// The standby leader has found that the upstream does not continue it.
    pub has_diverged: bool,
    /// The servers in `standby_cluster.host`. There are none if the cluster only reads an archive.
    pub upstreams: Vec<Upstream>,
    /// A timeline in the archive that this cluster has not reached. It matters only if the promotion is
    /// otherwise permitted.
    pub later_timeline: Option<Epoch>,
    /// The ends of the WAL of the running members. One that waits for an operator keeps its data, and is left
    /// out.
    pub members: BTreeMap<Name, Position>,
}

enum Finding<'a> {
    /// The promotion would rewind a member.
    MemberAhead {
        name: &'a Name,
        bytes: u64,
    },
    OtherSystem(OtherSystem<'a>),
    StillWritable {
        address: &'a str,
    },
    Diverged,
    WalInTransit {
        address: &'a str,
        bytes: u64,
    },
    Unreached,
    /// All servers are stopped, and nothing has arrived since this cluster was demoted.
    StoppedUnseen,
    /// All servers are stopped, and the last one was shut down as for a switchover.
    StoppedCleanly,
    /// All servers are stopped, and the last one has crashed.
    Crashed,
    NoShutdown,
    LaterTimeline(Epoch),
    /// This cluster has the upstream's WAL up to its shutdown.
    Complete,
}

impl Promotion {
    /// The facts about a standby leader whose WAL has this `end`, and of which nothing else is known.
    pub fn new(system: SystemId, end: Lsn) -> Promotion {
        Promotion {
            system,
            end,
            own: None,
            has_shutdown: false,
            is_own_timeline: true,
            has_diverged: false,
            upstreams: Vec::new(),
            later_timeline: None,
            members: BTreeMap::new(),
        }
    }

    /// The timeline of the standby leader; 0 if that has not answered.
    pub fn timeline(&self) -> Epoch {
        self.own.as_ref().map(|own| own.position.epoch).unwrap_or_default()
    }

    /// Judges the promotion.
    pub fn risk(&self) -> Risk {
        let finding = self.member_ahead().unwrap_or_else(|| self.compare_with_upstream());
        let mut risk = finding.risk(self.end);
        if risk.is_permitted()
            && let Some(timeline) = self.later_timeline
        {
            risk = Finding::LaterTimeline(timeline).risk(self.end);
        }
        risk
    }

    fn member_ahead(&self) -> Option<Finding<'_>> {
        let positions = self.members.iter().map(|(name, position)| (*position, name));
        let ahead =
            positions.filter(|(position, _)| position.epoch >= self.timeline() && position.lsn > self.end);
        let (position, name) = ahead.max()?;
        Some(Finding::MemberAhead { name, bytes: position.lsn.0 - self.end.0 })
    }

    fn compare_with_upstream(&self) -> Finding<'_> {
        if let Some(other) = OtherSystem::find(&self.upstreams, self.system) {
            return Finding::OtherSystem(other);
        }
        if let Some(primary) = answers(&self.upstreams).find(|answer| answer.is_primary) {
            return Finding::StillWritable { address: primary.address };
        }
        if self.has_diverged || answers(&self.upstreams).any(|answer| self.has_left(answer.wal)) {
            return Finding::Diverged;
        }
        if let Some(ahead) = answers(&self.upstreams).find(|answer| answer.wal.position.lsn > self.end) {
            return Finding::WalInTransit {
                address: ahead.address,
                bytes: ahead.wal.position.lsn.0 - self.end.0,
            };
        }
        let reads_only_archive = self.upstreams.is_empty();
        if !reads_only_archive && answers(&self.upstreams).next().is_none() {
            return self.without_answer();
        }
        // An archive cannot show that the other site has no more WAL, unless this cluster has followed it to
        // a shutdown.
        let is_own_shutdown = reads_only_archive && self.is_own_timeline;
        if self.has_shutdown && !is_own_shutdown { Finding::Complete } else { Finding::NoShutdown }
    }

    /// Whether the `upstream` has begun a later timeline that does not continue this cluster's WAL.
    fn has_left(&self, upstream: &Data) -> bool {
        let Some(own) = &self.own else { return false };
        upstream.position.epoch > own.position.epoch && divergence(own, upstream).is_some()
    }

    fn without_answer(&self) -> Finding<'_> {
        if !self.upstreams.iter().all(|upstream| matches!(upstream.server, Server::Stopped)) {
            Finding::Unreached
        } else if self.is_own_timeline {
            Finding::StoppedUnseen
        } else if self.has_shutdown {
            Finding::StoppedCleanly
        } else {
            Finding::Crashed
        }
    }
}

impl Finding<'_> {
    fn risk(&self, end: Lsn) -> Risk {
        let severity = match self {
            Finding::Complete => Severity::Lossless,
            Finding::MemberAhead { .. } => Severity::Refused,
            Finding::OtherSystem(_)
            | Finding::StillWritable { .. }
            | Finding::Diverged
            | Finding::WalInTransit { .. }
            | Finding::Unreached
            | Finding::StoppedUnseen
            | Finding::StoppedCleanly
            | Finding::Crashed
            | Finding::NoShutdown
            | Finding::LaterTimeline(_) => Severity::Loss,
        };
        let is_transient = matches!(
            self,
            Finding::MemberAhead { .. }
                | Finding::WalInTransit { .. }
                | Finding::NoShutdown
                | Finding::LaterTimeline(_)
        );
        Risk { severity, is_transient, text: self.text(end) }
    }

    fn text(&self, end: Lsn) -> String {
        match self {
            Finding::MemberAhead { name, bytes } => format!(
                "{name} has {bytes} bytes of WAL that the standby leader lacks, and the promotion would \
                 discard them. To keep them, stop the standby leader's agent, and run `primacy failover \
                 --candidate {name}` unless {name} takes over by itself. To give them up, stop the agent of \
                 {name}"
            ),
            Finding::OtherSystem(other) => format!(
                "{other}. The real upstream may still accept writes, which this cluster would never get"
            ),
            Finding::StillWritable { address } => format!(
                "The upstream {address} is still a writable primary. Both sites would accept writes, and the \
                 commits of one would be lost; run `primacy demote-cluster` there first"
            ),
            Finding::Diverged => String::from(
                "This cluster has diverged from the upstream, and lacks all of its commits since then. If \
                 the upstream is running, `primacy reinit --accept-loss` here gets them, and gives up those \
                 that only this cluster has",
            ),
            Finding::WalInTransit { address, bytes } => format!(
                "The upstream {address} has {bytes} bytes of WAL after {end} that have not arrived, and \
                 their commits would be lost; see the standby leader's log"
            ),
            Finding::Unreached => format!(
                "The upstream was not reached, so it may still accept writes. Any commit after {end} would \
                 be lost; make sure that the other site is down"
            ),
            Finding::StoppedUnseen => format!(
                "No WAL of the upstream's own timeline has arrived since the demotion of this cluster. If it \
                 was promoted, its commits after {end} would be lost; start it, and let this cluster catch up"
            ),
            Finding::StoppedCleanly => format!(
                "The upstream was shut down at {end}, and may have handed over to another member, whose \
                 commits would be lost. Start it, and run `primacy demote-cluster` there first"
            ),
            Finding::Crashed => format!(
                "All servers in standby_cluster.host are stopped, and any commit after {end} would be \
                 lost. If the other site has further members, make sure that they are stopped too"
            ),
            Finding::NoShutdown => format!(
                "The WAL of this cluster ends at {end}, and not with a shutdown of the upstream. The other \
                 site may still accept writes, or have commits that would be lost"
            ),
            Finding::LaterTimeline(timeline) => format!(
                "The archive has timeline {timeline}, which this cluster has not reached. The other site may \
                 accept writes again, and its commits would be lost"
            ),
            Finding::Complete => format!("this cluster has the upstream's WAL up to its shutdown at {end}"),
        }
    }
}
