//! The phase of a run in which the leader's host loses its address: briefly or for good, and behind NAT or not.
//!
//! I43: another member becomes the leader if the change has made the leader unreachable and a successor exists. Otherwise nothing happens.

use super::inquiries::AddressLoss;
use super::state::Run;
use crate::invariants::{Violation, quiescence, succession};
use crate::plan::name;
use crate::world::event::HostId;
use primacy_core::policy::address::{LocalAddress, Standbys};
use primacy_core::{Event, Input, Span};

/// The time for which an address may be missing without an effect, in microseconds.
const BRIEF_US: u64 = 4_000_000;

/// The longest time until the standbys notice a lost connection, in microseconds.
const NOTICE_US: u64 = 8_000_000;

/// The time for the agent's decision and for the failover, apart from `health_age` and `ttl`, in microseconds.
const FAILOVER_US: u64 = 12_000_000;

impl Run {
    /// Takes the address from the leader of a quiet cluster, and returns the length of the phase in microseconds.
    pub(super) fn begin_address_phase(&mut self) -> Option<u64> {
        let (now, host) = (self.world.now, succession::last_leader(&self.world)?);
        let config = self.world.hosts[usize::from(host)].running()?.config().clone();
        let inquiries = self.inquiries.as_mut()?;
        let [has_nat, nat_follows, is_brief] = [500, 500, 300].map(|odds| inquiries.rng.permille(odds));
        let is_cut_off = !(is_brief || has_nat && nat_follows);
        inquiries.address_loss = Some(AddressLoss {
            host,
            found: if has_nat { LocalAddress::Changed } else { LocalAddress::Lost },
            until: if is_brief { now + inquiries.rng.between(0, BRIEF_US) } else { u64::MAX },
            noticed: is_cut_off.then(|| now + inquiries.rng.between(0, NOTICE_US)),
            has_successor: config.health_age > Span::ZERO && self.world.has_certain_successor(host),
        });
        *self.counts.faults.entry("lost address").or_default() += 1;
        let effect = if is_cut_off { "cannot" } else { "can still" };
        self.add_trace_line(
            None,
            format_args!("  ! {} loses its address, and {effect} be reached", name(host)),
        );
        if !is_cut_off {
            return Some(config.health_age.0 + FAILOVER_US);
        }
        self.apply_external(now, |world, _| world.make_unreachable(host));
        self.report_address(host);
        // If the standbys are slow to elect one of themselves, the leader takes the lease again and gives it up once more.
        Some(NOTICE_US + 2 * (config.health_age.0 + FAILOVER_US) + config.ttl.0)
    }

    /// Sends the agent's periodic report, if this host has lost its address.
    pub(super) fn report_address(&mut self, host: HostId) {
        let loss = self.inquiries.as_ref().and_then(|inquiries| inquiries.address_loss.as_ref());
        let Some(loss) = loss.filter(|loss| loss.host == host) else { return };
        let Some(node) = self.world.hosts[usize::from(host)].running() else { return };
        let has_standbys =
            node.view().quorum_record.as_ref().is_some_and(|rule| !rule.quorum.members.is_empty());
        let standbys = if node.lease().is_none() || node.config().health_age == Span::ZERO || !has_standbys {
            Standbys::Absent
        } else if loss.noticed.is_some_and(|noticed| self.world.now >= noticed) {
            Standbys::Disconnected
        } else {
            Standbys::Streaming
        };
        let found = if self.world.now < loss.until { loss.found } else { LocalAddress::Present };
        self.send_message(host, Input::Address(found, standbys));
    }

    /// Checks an event of this phase.
    pub(super) fn check_address_phase(&mut self, host: HostId, event: &Event) {
        let loss = self.inquiries.as_ref().and_then(|inquiries| inquiries.address_loss.as_ref());
        // The slow phase may have left heartbeats unconfirmed.
        let is_quiet = quiescence::is_quiet(event) || *event == Event::EnteredFailsafe;
        if loss.is_some_and(|loss| loss.noticed.is_none()) && !is_quiet {
            self.record_address_violation(
                host,
                &format!("reported \"{event}\" although the leader can be reached"),
            );
        }
    }

    pub(super) fn end_address_phase(&mut self) {
        let loss = self.inquiries.as_ref().and_then(|inquiries| inquiries.address_loss.as_ref());
        let Some(loss) = loss.filter(|loss| loss.noticed.is_some() && loss.has_successor) else { return };
        let lost = loss.host;
        let is_replaced = succession::last_leader(&self.world) != Some(lost)
            || succession::lacks_strict_standbys(&self.world);
        // Local clients keep committing, and a standby leader keeps receiving, so the standbys may lag by more than the limit by now.
        if !is_replaced && self.world.has_certain_successor(lost) {
            self.record_address_violation(lost, "cannot be reached, and no other member has replaced it");
        }
    }

    fn record_address_violation(&mut self, host: HostId, problem: &str) {
        self.record_violation(Violation {
            id: "I43",
            what: format!("changed address: {} {problem}", name(host)),
        });
    }
}
