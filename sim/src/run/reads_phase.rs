//! The phase of a run in which a standby falls behind while clients read.
//!
//! I63: a standby that is offered for reads has all WAL that the primary had 10 s earlier. One that streams is offered.

use super::inquiries::Reads;
use super::state::Run;
use crate::invariants::{Violation, progress};
use crate::plan::name;
use crate::world::event::{Event, Fault, HostId, Site};
use primacy_core::policy::freshness::{BOUND, Freshness, Verdict};
use primacy_core::{Span, Time};

/// The interval between two reads, in microseconds.
pub(super) const READ_INTERVAL_US: u64 = 500_000;

/// When the fault begins and ends, counted from the start of the phase.
const BEGINS: Span = Span::secs(3);
const ENDS: Span = Span::secs(20);

impl Run {
    /// Chooses a standby of a healthy cluster and its fault. Returns false if the run has no such phase.
    pub(super) fn begin_reads(&mut self) -> bool {
        let Ok(leader) = progress::healthy(&self.world) else { return false };
        let hosts = self.hosts();
        let Some(inquiries) = self.inquiries.as_mut().filter(|_| hosts > 1) else { return false };
        let standby = (leader + inquiries.rng.between(1, u64::from(hosts) - 1) as HostId) % hosts;
        let own = Site::Host(standby);
        let others = (0..hosts).map(Site::Host).chain([Site::Store]).filter(|site| *site != own);
        let faults = if inquiries.rng.permille(500) {
            vec![Fault::ReplayPaused(standby)]
        } else {
            others.flat_map(|other| [Fault::Cut(own, other), Fault::Cut(other, own)]).collect()
        };
        inquiries.reads = Some(Reads {
            leader,
            standby,
            freshness: Freshness::default(),
            store_seen: Time(0),
            began: self.world.now,
            faults,
            written: Vec::new(),
        });
        self.quiet = false;
        self.is_steady = false;
        true
    }

    /// Reads once. Returns whether the phase continues.
    pub(super) fn read_from_standby(&mut self) -> bool {
        let Some(mut reads) = self.inquiries.as_mut().and_then(|it| it.reads.take()) else { return false };
        let elapsed = Span(self.world.now - reads.began);
        let Some(verdict) = self.ask_standby(&mut reads) else { return false };
        if let Some(problem) = self.read_problem(&reads, verdict, elapsed) {
            let what = format!("reads: {} {problem}", name(reads.standby));
            self.record_violation(Violation { id: "I63", what });
            return false;
        }
        if elapsed >= BEGINS {
            for fault in std::mem::take(&mut reads.faults) {
                self.step(&Event::Fault(fault));
            }
        }
        if elapsed >= ENDS && verdict != Verdict::Fresh {
            *self.counts.events.entry("stale_standby").or_default() += 1;
        }
        if let Some(inquiries) = &mut self.inquiries {
            inquiries.reads = Some(reads);
        }
        elapsed < ENDS
    }

    /// The standby's verdict; `None` once the leader no longer serves.
    fn ask_standby(&self, reads: &mut Reads) -> Option<Verdict> {
        let primary = &self.world.hosts[usize::from(reads.leader)];
        primary.running().filter(|node| node.is_leader(self.world.local(reads.leader)))?;
        reads.written.push((self.world.now, primary.postgres.data.as_ref()?.end));
        let node = self.world.hosts[usize::from(reads.standby)].running()?;
        let replayed = node.instance().data()?.position.lsn;
        let now = self.world.local(reads.standby);
        if self.world.passes(Site::Store, Site::Host(reads.standby)) {
            reads.store_seen = now;
        }
        Some(reads.freshness.advance(node, replayed, reads.store_seen, now))
    }

    fn read_problem(&self, reads: &Reads, verdict: Verdict, elapsed: Span) -> Option<&'static str> {
        if verdict != Verdict::Fresh {
            let is_healthy = elapsed >= BEGINS && !reads.faults.is_empty();
            return is_healthy.then_some("gets no reads although it streams");
        }
        let config = self.world.hosts[usize::from(reads.leader)].node()?.config();
        // The default lease has a heartbeat at least every 1.25 s.
        let bound = BOUND + (config.heartbeat_interval - Span::millis(1_250)).times(2);
        let (_, due) = reads.written.iter().rfind(|(at, _)| at + bound.0 <= self.world.now)?;
        let own = self.world.hosts[usize::from(reads.standby)].postgres.data.as_ref()?.end;
        (own < *due).then_some("answers a client without WAL that the primary had 10 s ago")
    }
}
