//! Holds the lease and makes PostgreSQL writable on the timeline of its epoch, under an armed guard.

use super::leaving::DemotionReason;
use super::{PrimaryState, Role};
use crate::instance::{Failure, Instance, Op};
use crate::node::{Node, Out};
use crate::pause::Fence;
use crate::{Epoch, Event};

/// The first reign of a cluster starts the data directory that initdb made; there is nothing to promote from.
const FIRST: Epoch = Epoch(1);

impl Node {
    pub(super) fn promoting(&mut self, out: &mut Out) -> Option<Role> {
        let epoch = self.lease.as_ref()?.epoch;
        let first = self.is_first(epoch);
        let own = self.writable_on_own_timeline();
        if let Some(fork) = own.filter(|_| !self.saved.is_promoted_by_hand()) {
            // The beat that verifies the epoch and writes the rule is under way until the view shows it.
            let activated = self.view.rule.as_ref().is_some_and(|rule| rule.epoch == epoch);
            if activated {
                out.tell(Event::Leads { epoch, fork });
                self.rest = None;
                return Some(Role::Primary(PrimaryState::default()));
            }
            if self.exiting && self.due_rule(epoch, out.now).is_none() {
                // It waits for standbys, which may never come.
                self.exit_early(out, first);
            } else {
                self.help_others_back(out);
            }
            return None;
        }
        if own.is_none() && self.has_no_fence() {
            // In a pause people stop and start it as they like.
            return Some(Role::Primary(PrimaryState::default()));
        }
        if self.exiting && own.is_none() {
            self.exit_early(out, first);
            return None;
        }
        if !first && self.gives_up_hanging(out) {
            return None;
        }
        match &self.instance {
            // A person was faster than the order: nobody could tell this timeline from one begun elsewhere.
            Instance::Primary { data, .. } if own.is_some() => {
                out.tell(Event::UnorderedPromotion { position: data.position });
                self.leave(out, DemotionReason::GivenUp);
            }
            Instance::Primary { data, .. } => {
                out.tell(Event::WrongTimeline { found: data.position.epoch, wanted: epoch });
                self.leave(out, DemotionReason::GivenUp);
            }
            Instance::Standby { .. } if !first => self.open(out, Op::Promote),
            Instance::Stopped { .. } if first && !self.saved.is_promoted_by_hand() => {
                self.open(out, Op::StartInPlace);
            }
            Instance::Unknown => self.order(out, Op::Look),
            Instance::Standby { .. } | Instance::Stopped { .. } | Instance::Absent | Instance::Incomplete => {
                out.tell(Event::PrimaryGivenUp);
                self.leave(out, DemotionReason::GivenUp);
            }
            Instance::Foreign(_) => self.leave(out, DemotionReason::GivenUp),
        }
        None
    }

    fn exit_early(&mut self, out: &mut Out, first: bool) {
        if first {
            // Nobody else may take the first reign, so it isn't given back; this node's next agent resumes it.
            self.lease = None;
        }
        self.leave(out, DemotionReason::Exit);
    }

    /// Nobody comes by itself to acknowledge what this reign begins with. Who has to be rewound first needs a checkpoint.
    fn help_others_back(&mut self, out: &mut Out) {
        if !self.is_synchronous() {
            return;
        }
        if self.is_open() {
            return self.order(out, Op::Require(self.first_acks()));
        }
        let late = out.now >= self.others_until();
        if late
            && self.config.strict
            && matches!(self.instance, Instance::Primary { checkpointed: false, .. })
        {
            self.order(out, Op::Checkpoint);
        }
    }

    /// Whether nobody but this node can begin this reign. Once it was admitted, it is one like others.
    fn is_first(&self, epoch: Epoch) -> bool {
        epoch == FIRST && self.view.rule.is_none()
    }

    /// Gives an order that makes PostgreSQL writable, once the guard is armed for this reign.
    pub(super) fn open(&mut self, out: &mut Out, op: Op) {
        let lapses = self.lease.as_ref().is_some_and(|lease| lease.fence == Fence::Falls);
        if !lapses || self.is_fence_near(out.now) {
            // Somebody may have been elected by a person's word meanwhile: the store has to confirm the lease first.
            return;
        }
        if self.is_armed(out.now) && !self.guard_lost {
            self.order(out, op);
        } else if self.armed.is_none() && !self.guard_lost && out.now >= self.arm_again {
            self.arm(out);
        }
    }

    pub(crate) fn promotion_failed(&mut self, out: &mut Out, why: &Failure) {
        let first = self.lease.as_ref().is_some_and(|lease| self.is_first(lease.epoch));
        if *why != Failure::TooLate && !first {
            out.tell(Event::PrimaryGivenUp);
            self.leave(out, DemotionReason::GivenUp);
        }
    }
}
