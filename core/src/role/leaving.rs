//! Makes PostgreSQL stop, and gives the lease back once no process of the instance is left.

use super::Role;
use crate::instance::{Instance, Op};
use crate::node::{Node, Out};
use crate::orders::Blind;
use crate::{Event, Name};

/// See the [module](self).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Demoting {
    /// Why it stops.
    pub(crate) why: DemotionReason,
    /// A kill didn't come to its end: nobody knows what still runs. No beat keeps the lease from lapsing from then on.
    pub(crate) unsure: bool,
}

/// Why a holder stops its PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum DemotionReason {
    /// No beat was confirmed for too long: an orderly stop while the fence isn't near yet.
    LeaseEnds,
    /// The lease is gone.
    Lost,
    /// An operator wants another primary.
    HandOver(Option<Name>),
    /// The agent is to stop.
    Exit,
    /// PostgreSQL doesn't become, or stay, writable.
    GivenUp,
}

impl Node {
    /// Goes over to stopping PostgreSQL, from any role that holds a lease.
    pub(crate) fn leave(&mut self, out: &mut Out, why: DemotionReason) {
        if why == DemotionReason::GivenUp && matches!(self.role, Role::Promoting) {
            self.rest_after_failure(out.now);
        }
        self.role = Role::Leaving(Demoting { why, unsure: false });
        self.stop(out);
    }

    /// In order where there is time for it; else by killing every process.
    fn stop(&mut self, out: &mut Out) {
        let Role::Leaving(leaving) = &self.role else { return };
        let orderly = match leaving.why {
            // Clients would see commits that wait for others, and that nobody acknowledges any more.
            DemotionReason::LeaseEnds if self.is_synchronous() => false,
            DemotionReason::LeaseEnds | DemotionReason::HandOver(_) | DemotionReason::Exit => {
                matches!(self.instance, Instance::Primary { .. }) && !self.hangs(out.now)
            }
            DemotionReason::Lost | DemotionReason::GivenUp => false,
        };
        self.order_instead(out, if orderly && self.lease.is_some() { Op::Stop } else { Op::Kill });
    }

    /// Whether the lease has to lapse, as it can't be known that nothing runs: a kill didn't come to its end, or the
    /// directory isn't ours any more.
    pub(crate) fn lets_lapse(&self) -> bool {
        let foreign = matches!(self.instance, Instance::Foreign(_));
        let unsure = matches!(&self.role, Role::Leaving(leaving) if leaving.unsure || foreign);
        unsure || self.is_down_in_pause()
    }

    pub(super) fn leaving(&mut self, out: &mut Out) -> Option<Role> {
        let down = match self.instance {
            Instance::Stopped { .. } | Instance::Absent | Instance::Incomplete | Instance::Foreign(_) => true,
            Instance::Unknown => self.blind == Blind::Killed,
            Instance::Standby { .. } | Instance::Primary { .. } => false,
        };
        if !down {
            if self.lane.is_none() {
                self.stop(out);
            }
            return None;
        }
        // A stop or kill under way may have been ordered while a start was: its answer is the proof.
        if self.lane.is_some() {
            return None;
        }
        if self.lease.is_none() {
            return Some(Role::Standby);
        }
        let clean = self.view.reign.as_ref()?.released.as_ref()?.end.is_some();
        out.tell(Event::Released { clean });
        self.lease = None;
        Some(Role::Standby)
    }
}
