//! The phase of a run in which all links fail, or hosts are paused, for a limited time.
//!
//! I56: a disturbance that ends within `suspend_timeout` changes neither the epoch nor the postmaster.

use super::state::Run;
use crate::invariants::{Violation, progress};
use crate::plan::name;
use crate::world::event::{Event, Fault, HostId, Site};
use primacy_core::Event as CoreEvent;

/// The time for the leader to renew its lease and for the standbys to reconnect, in microseconds.
const RECOVERY_US: u64 = 6_000_000;

#[derive(Clone, Copy)]
enum Kind {
    LinksFail,
    HostsPause,
    /// The store loses its quorum with them.
    StandbysPause,
}

/// A fault and its repair.
struct Interruption {
    begins: Fault,
    ends: Fault,
}

impl Run {
    /// Schedules a disturbance of a healthy cluster, and returns the length of the phase in microseconds.
    pub(super) fn begin_disturbance(&mut self) -> Option<u64> {
        let leader = progress::healthy(&self.world).ok().filter(|_| !self.world.is_standby_cluster())?;
        let nodes = self.world.hosts.iter().filter_map(|machine| machine.node());
        let limit = nodes.map(|node| node.config().suspend_timeout).min()??;
        // The slow phase has ended after this time, and so has the failsafe mode that it may have caused.
        let ttl = self.world.hosts[usize::from(leader)].node()?.config().ttl;
        let inquiries = self.inquiries.as_mut()?;
        inquiries.disturbance = Some(self.world.epoch());
        let rng = &mut inquiries.rng;
        let kind = [Kind::LinksFail, Kind::HostsPause, Kind::StandbysPause][rng.between(0, 2) as usize];
        let longest = if rng.permille(600) { limit.0.min(8_000_000) } else { limit.0 };
        let length = rng.between(100_000, longest);
        let start = self.world.now + ttl.0 + rng.between(0, 1_000_000);
        for Interruption { begins, ends } in interruptions(kind, leader, self.hosts()) {
            // A fault of the plan has been repaired early. Its own repair would end this disturbance for only some hosts.
            self.schedule.cancel(&Event::Fault(ends));
            self.schedule.at(start, Event::Fault(begins));
            self.schedule.at(start + length, Event::Fault(ends));
        }
        *self.counts.faults.entry("short disturbance").or_default() += 1;
        Some(start + length + RECOVERY_US - self.world.now)
    }

    /// Checks an event of the phase.
    pub(super) fn check_disturbance(&mut self, host: HostId, event: &CoreEvent) {
        let ends_primary = matches!(
            event,
            CoreEvent::LeaseEnds { .. }
                | CoreEvent::LostLease { .. }
                | CoreEvent::PrimaryDied { .. }
                | CoreEvent::PrimaryHangs { .. }
                | CoreEvent::Elected { .. }
        );
        if ends_primary {
            self.report_disturbance(&format!("{} reported \"{event}\"", name(host)));
        }
    }

    pub(super) fn end_disturbance(&mut self) {
        let Some(epoch) = self.inquiries.as_ref().and_then(|inquiries| inquiries.disturbance) else { return };
        if let Err(problem) = progress::healthy(&self.world) {
            self.report_disturbance(&format!("{problem} afterwards"));
        } else if self.world.epoch() != epoch {
            self.report_disturbance("the epoch has changed");
        }
    }

    fn report_disturbance(&mut self, problem: &str) {
        self.record_violation(Violation { id: "I56", what: format!("short disturbance: {problem}") });
    }
}

fn interruptions(kind: Kind, leader: HostId, hosts: HostId) -> Vec<Interruption> {
    let pause = |host| Interruption { begins: Fault::HostSuspends(host), ends: Fault::HostWakes(host) };
    match kind {
        Kind::LinksFail => {
            let sites = || (0..hosts).map(Site::Host).chain([Site::Store]);
            let cut = |from, to| Interruption { begins: Fault::Cut(from, to), ends: Fault::Heal(from, to) };
            sites()
                .flat_map(|from| sites().filter(move |to| *to != from).map(move |to| cut(from, to)))
                .collect()
        }
        Kind::HostsPause => (0..hosts).map(pause).collect(),
        Kind::StandbysPause => {
            let store = Interruption { begins: Fault::StoreDown, ends: Fault::StoreUp };
            (0..hosts).filter(|host| *host != leader).map(pause).chain([store]).collect()
        }
    }
}
