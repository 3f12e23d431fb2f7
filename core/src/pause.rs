//! A pause: people want everybody to keep their hands off, while they work on hosts, on PostgreSQL or on the store.
//!
//! While it lasts nobody stands for a lease that wasn't given back, unless a person wants just that member; and what is down
//! stays down, unless this node itself has ended it.
//!
//! The primary outlives its agent then, and the store. So its guard can't have a deadline, and that is safe only while nobody
//! waits for the lease to lapse. Therefore its holder first has the store say that this reign never does ([`FOREVER`]), and
//! only then lets go of the fence ([`NEVER`]). The way back is the other way round: first a fence that the guard has
//! acknowledged, then a reign that lapses.
//!
//! | the reign | the guard | |
//! |---|---|---|
//! | lapses | has a fence | as usual |
//! | never lapses | has a fence | a pause begins, or ends |
//! | never lapses | has none | a pause |
//! | lapses | has none | must never be (invariant I17) |
//!
//! A holder that doesn't come back after that is replaced only if a person vouches that its PostgreSQL is stopped.

use crate::event::Eligibility;
use crate::instance::{Instance, Op};
use crate::node::{Node, Out};
use crate::store::{Key, LeaseRecord, Record, Released, Versioned};
use crate::{Effect, Event, Role, Span, Time};
use alloc::vec;

/// T of a reign that never lapses: longer than any cluster lives.
pub const FOREVER: Span = Span::secs(1 << 32);

/// A fence that never falls, and the end of an authority that has none.
pub const NEVER: Time = Time(1 << 62);

/// What a node knows of a pause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Pause {
    /// People want one.
    pub wanted: bool,
    /// This node has ended PostgreSQL, or was about to start it: that has to come to its end, pause or not.
    pub owes: bool,
    /// The pause is over, and the holder of a reign that never lapses gives no sign of life.
    pub deserted: bool,
}

/// Whether a holder's PostgreSQL may outlive its authority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) enum Fence {
    /// It may not: there is a fence, and a reign that lapses.
    #[default]
    Falls,
    /// The reign never lapses, and neither does the authority.
    Gone,
    /// The reign may never lapse yet, but the guard was asked for a fence again: this one, or a later one.
    Asked(Time),
}

impl Op {
    /// Whether it starts what is down.
    pub(crate) fn starts(&self) -> bool {
        matches!(self, Op::StartStandby | Op::StartInPlace)
    }

    /// Whether PostgreSQL is down before the order, or after it.
    pub(crate) fn interrupts(&self) -> bool {
        match self {
            Op::Initdb
            | Op::Clone(_)
            | Op::Rewind(_)
            | Op::SetAside
            | Op::StartStandby
            | Op::StartInPlace
            | Op::Stop
            | Op::Kill => true,
            Op::Look
            | Op::Follow(_)
            | Op::CloseSources
            | Op::Promote
            | Op::Settle
            | Op::Require(_)
            | Op::Checkpoint => false,
        }
    }
}

impl Node {
    /// Whether a pause is in force here. A holder's begins when its PostgreSQL needs no fence any more, and ends when it has one again.
    pub fn is_paused(&self) -> bool {
        self.lease.as_ref().map_or(self.pause.wanted, |lease| lease.fence != Fence::Falls)
    }

    /// Takes what people want now. What is under way comes to its end.
    pub(crate) fn hear_of_pause(&mut self, wanted: bool) {
        if wanted != self.pause.wanted {
            let busy = self.lane.as_ref().is_some_and(|lane| lane.op.interrupts())
                || matches!(self.role, Role::Leaving(_))
                || self.is_down_to_restart();
            self.pause = Pause { wanted, owes: wanted && busy, deserted: false };
        }
    }

    /// A new reign in a pause is a person's doing. Whoever runs, and doesn't fit it, is made to.
    pub(crate) fn note_new_reign(&mut self) {
        let may_run = self.instance.is_running() || self.instance == Instance::Unknown;
        self.pause.owes |= self.pause.wanted && may_run;
    }

    /// Notes an order that is about to be given.
    pub(crate) fn owe(&mut self, op: &Op) {
        self.pause.owes |= self.pause.wanted && op.interrupts();
    }

    /// Whether nothing is done by itself: no start, no stop, no new copy.
    pub(crate) fn keeps_off(&self) -> bool {
        let given_up = self.given_up.is_some_and(|(copy, _)| copy == self.saved.copy);
        self.pause.wanted && !self.pause.owes && !given_up && !self.is_due_to_restart()
    }

    /// Whether the reign in view never lapses.
    pub(crate) fn is_endless(&self) -> bool {
        self.view.reign.as_ref().is_some_and(|reign| reign.ttl == FOREVER)
    }

    /// Whether this holder's PostgreSQL is to do without a fence.
    pub(crate) fn wants_no_fence(&self) -> bool {
        matches!(self.role, Role::Primary(_)) && self.keeps_off()
    }

    /// Lets go of the fence once the reign never lapses, and asks for one before it lapses again.
    pub(crate) fn tend_fence(&mut self, out: &mut Out) {
        let (endless, wants) = (self.is_endless(), self.wants_no_fence());
        let (length, budget) = (self.config.lease_duration(), self.config.stop_budget);
        let Some(lease) = &mut self.lease else { return };
        match (lease.fence, endless, wants) {
            (Fence::Falls, true, true) => {
                (lease.fence, lease.authority) = (Fence::Gone, NEVER);
                // Nobody is asked for any meanwhile.
                lease.promises.clear();
                lease.covered = None;
                out.tell(Event::LetGoOfFence);
            }
            (Fence::Falls, true, false) => lease.fence = Fence::Asked(lease.authority - budget),
            (Fence::Gone, true, true) => return,
            (Fence::Gone, _, _) => {
                lease.authority = out.now + length;
                // Somebody may have restored the store: then it lapses already.
                lease.fence = if endless { Fence::Asked(lease.authority - budget) } else { Fence::Falls };
            }
            (Fence::Asked(_), false, _) => {
                lease.fence = Fence::Falls;
                out.tell(Event::FencedAgain);
            }
            (Fence::Falls, false, _) | (Fence::Asked(_), true, _) => return,
        }
        self.arm(out);
    }

    /// The reign as it has to be written when a pause begins, or ends.
    pub(crate) fn due_reign(&self) -> Option<Record> {
        let (lease, reign) = (self.lease.as_ref()?, self.view.reign.as_ref()?);
        let ttl = match lease.fence {
            Fence::Falls if self.wants_no_fence() => FOREVER,
            Fence::Asked(fence) => {
                // One that an agent with a longer T has asked for is later: beats catch up with it.
                let (epoch, until) = self.armed?;
                if epoch != lease.epoch || !(fence..=self.fence()?).contains(&until) {
                    return None;
                }
                self.config.ttl
            }
            Fence::Falls | Fence::Gone => return None,
        };
        let suspect_after = self.suspect_after(ttl);
        Some(Record::Reign(LeaseRecord { ttl, suspect_after, ..LeaseRecord::clone(&reign.value) }))
    }

    /// After what silence the holder of a reign with this T may be replaced early: never if it doesn't lapse.
    pub(crate) fn suspect_after(&self, ttl: Span) -> Span {
        if ttl == FOREVER { Span::ZERO } else { self.config.suspect_after }
    }

    /// Whether this member was named as holder when a pause began, whatever has become of its host since.
    pub(crate) fn holds_in_pause(&self) -> bool {
        let own = |reign: &Versioned<LeaseRecord>| reign.holder == self.config.me && reign.released.is_none();
        self.pause.wanted && self.is_endless() && self.view.reign.as_ref().is_some_and(own)
    }

    /// Whether PostgreSQL was left without a fence, and nobody can have been elected since but by a person's word.
    pub(crate) fn is_left_alone(&self) -> bool {
        let own = |reign: &LeaseRecord| {
            let known = self.saved.lineage.last() == Some(&(reign.epoch, reign.nonce));
            known && reign.ttl == FOREVER && reign.released.is_none()
        };
        let unfenced = self.armed.is_some_and(|(_, until)| until == NEVER);
        unfenced && self.view.reign.as_ref().is_none_or(|reign| own(reign))
    }

    /// Whether the agent may end, and PostgreSQL go on.
    pub fn may_detach(&self) -> bool {
        match self.instance {
            Instance::Primary { .. } | Instance::Unknown => self.is_left_alone(),
            Instance::Standby { .. } => {
                self.pause.wanted && !self.lane.as_ref().is_some_and(|lane| lane.op.interrupts())
            }
            Instance::Stopped { .. } | Instance::Absent | Instance::Incomplete | Instance::Foreign(_) => {
                false
            }
        }
    }

    /// Ends the agent, and leaves PostgreSQL as it is.
    pub(crate) fn go(&mut self, out: &mut Out) -> Option<Role> {
        self.lease = None;
        out.tell(Event::Went);
        out.push(Effect::Exit);
        Some(Role::Stopped)
    }

    /// Whether this holder's PostgreSQL has no fence, or is about to lose it. A pause that has just begun may not be in force yet,
    /// and never will be if the store is silent.
    pub(crate) fn is_soon_without_fence(&self) -> bool {
        let answers = self.lease.as_ref().is_some_and(|lease| lease.unsettled.is_none());
        self.wants_no_fence() && (self.has_no_fence() || answers)
    }

    /// The same for a holder. Says whether that is about to happen.
    pub(crate) fn goes(&mut self, out: &mut Out) -> Option<Option<Role>> {
        if !(self.exiting && self.is_soon_without_fence()) {
            return None;
        }
        let let_go = self.armed.is_some_and(|(_, until)| until == NEVER);
        let ready = self.has_no_fence() && (let_go || self.is_at_rest());
        Some(if ready { self.go(out) } else { None })
    }

    /// Whether a person has stopped the primary, or lets it be down. Without beats of its holder another person may have somebody else lead.
    pub(crate) fn is_down_in_pause(&self) -> bool {
        let down = matches!(self.instance, Instance::Stopped { .. });
        matches!(self.role, Role::Primary(_)) && self.has_no_fence() && down
    }

    /// Whether this holder's authority has no end.
    pub(crate) fn has_no_fence(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.fence == Fence::Gone)
    }

    /// How long a holder may be silent before a person's word against it counts, and nobody takes a copy from it any more. Nobody stands
    /// by the clock against one whose reign never lapses.
    pub(crate) fn patience(&self, reign: &LeaseRecord) -> Span {
        if reign.ttl == FOREVER { self.config.ttl } else { reign.ttl }
    }

    /// What a holder left without a fence is gone: its host was started again, or a person has stopped it. Whoever finds that it can't
    /// lead itself lets others, once the pause is over.
    pub(crate) fn yields_endless_reign(&mut self, out: &mut Out) -> bool {
        // Whoever has never heard of that reign has this name, and is somebody else; or its data lie elsewhere.
        let own = |reign: &&Versioned<LeaseRecord>| {
            reign.holder == self.config.me && self.saved.highest >= reign.epoch
        };
        let reign = self.view.reign.as_ref().filter(own).filter(|reign| reign.released.is_none());
        let Some(reign) = reign else { return false };
        let leads = self.right().is_some_and(|(right, _)| right == Eligibility::Leader);
        let tried = match self.instance {
            Instance::Standby { ready, .. } => ready,
            Instance::Absent | Instance::Incomplete => true,
            _ => self.failing.as_ref().is_some_and(|failing| failing.op == Op::StartStandby),
        };
        let due = !self.pause.wanted && self.is_endless() && out.now >= self.lease_expiry(reign);
        if !due || leads || !tried || self.stale {
            return false;
        }
        let released = Some(Released { end: None, to: None });
        let given_back = Record::Reign(LeaseRecord { released, ..LeaseRecord::clone(&reign.value) });
        self.ask_to_put(out, &[Key::Beat], vec![given_back]);
        true
    }

    /// Notices that a pause is over, and its holder doesn't come back: nobody is elected then without a person.
    pub(crate) fn notice_desertion(&mut self, out: &mut Out) {
        let reign = self.view.reign.as_ref().filter(|reign| !self.stale && self.may_be_deserted(reign));
        let holder =
            reign.filter(|reign| out.now >= self.lease_expiry(reign)).map(|reign| reign.holder.clone());
        let known = core::mem::replace(&mut self.pause.deserted, holder.is_some());
        if let Some(holder) = holder.filter(|_| !known) {
            out.tell(Event::Deserted { holder });
        }
    }

    pub(crate) fn may_be_deserted(&self, reign: &LeaseRecord) -> bool {
        let over = !self.pause.wanted && reign.ttl == FOREVER;
        over && reign.released.is_none() && reign.holder != self.config.me
    }
}
