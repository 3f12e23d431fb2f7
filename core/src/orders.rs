//! What PostgreSQL is ordered, one thing at a time, and what comes of it.

use crate::instance::{Failure, Instance, Op, Operation, OperationResult, PersistentState};
use crate::node::{Node, Out};
use crate::{DataDirId, Effect, Epoch, Event, OpId, Role, Span, Time, lineage};

/// What was tried while the instance is unknown, since it last was known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) enum Blind {
    /// Nothing yet.
    Untried,
    /// An order that found nothing out.
    Looked,
    /// All of its processes were killed.
    Killed,
}

/// An order that failed, perhaps several times.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Failing {
    pub op: Op,
    /// The last reign known then: another one may make it possible.
    pub epoch: Epoch,
    pub backoff: Backoff,
}

/// The pause before something that came to nothing is tried again.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Backoff {
    pub pause: Span,
    /// It isn't tried before.
    pub until: Time,
}

impl Backoff {
    /// Twice as long as the one before, if there was one, but no longer than `longest`.
    pub fn after(before: Option<Backoff>, first: Span, longest: Span, now: Time) -> Backoff {
        let pause = before.map_or(first, |before| before.pause.times(2)).min(longest);
        Backoff { pause, until: now + pause }
    }
}

/// An order under way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Lane {
    pub id: OpId,
    pub op: Op,
}

impl Node {
    /// Whether this order would be given now: none is under way, and it hasn't failed just now.
    pub(crate) fn may_order(&self, now: Time, op: &Op) -> bool {
        let pauses = |failing: &Failing| {
            failing.op == *op && failing.epoch == self.view.epoch() && now < failing.backoff.until
        };
        self.lane.is_none() && now >= self.order_again && !self.failing.as_ref().is_some_and(pauses)
    }

    /// Gives an order to PostgreSQL if it may be given now.
    pub(crate) fn order(&mut self, out: &mut Out, op: Op) {
        if self.may_order(out.now, &op) {
            self.send_order(out, op);
        }
    }

    /// Gives an order at once, in place of the one under way.
    pub(crate) fn order_instead(&mut self, out: &mut Out, op: Op) {
        let under_way = self.lane.as_ref().map(|lane| &lane.op);
        if under_way != Some(&op) && (under_way.is_some() || out.now >= self.order_again) {
            self.send_order(out, op);
        }
    }

    /// Kills the instance, whatever it is doing.
    pub(crate) fn kill(&mut self, out: &mut Out) {
        self.order_instead(out, Op::Kill);
    }

    /// The same without a guard, which would have done it. What was down before that isn't owed a start in a pause.
    pub(crate) fn make_sure_of_end(&mut self, out: &mut Out) {
        let (down, owes) = (self.is_at_rest(), self.pause.owes);
        self.kill(out);
        self.pause.owes &= owes || !down;
    }

    /// Whether PostgreSQL is down, and nothing is being done to it.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.lane.is_none() && matches!(self.instance, Instance::Stopped { .. })
    }

    fn send_order(&mut self, out: &mut Out, op: Op) {
        let patience = match &op {
            // The adapter ends these when they stop making progress.
            Op::Clone(_)
            | Op::Rewind(_)
            | Op::Initdb
            | Op::StartStandby
            | Op::CloseSources
            | Op::Promote
            | Op::Settle
            | Op::Require(_)
            | Op::Checkpoint => self.config.clone_patience,
            Op::Kill => self.config.stop_budget + self.config.stop_budget,
            // If nobody else can lead, another try would only begin its recovery anew.
            Op::StartInPlace if !self.may_be_replaced() => self.config.clone_patience,
            // The health check applies the start timeout, once it has found a live successor.
            Op::StartInPlace if self.config.health_age > Span::ZERO => self.config.clone_patience,
            Op::StartInPlace => self.config.start_patience,
            Op::Stop => self.config.stop_patience,
            Op::Look | Op::SetAside | Op::Follow(_) => self.config.instance_patience,
        };
        let until = out.now + patience;
        let start_by = if op.enables_writes() { self.fence().unwrap_or(out.now) } else { until };
        let saved = self.saved_with(&op);
        let epoch = self.lease.as_ref().map_or(self.saved.highest, |lease| lease.epoch);
        let left = if op.replaces_data() { self.left_elected() } else { None };
        self.forget_acks(&op);
        self.owe(&op);
        let id = self.new_op();
        self.lane = Some(Lane { id, op: op.clone() });
        out.push(Effect::Postgres(id, Operation { op, epoch, start_by, until, saved, left }));
    }

    /// What describes the copy of the data that `op` is about. The lineage is extended before the order goes out, so
    /// that it never lacks a reign whose WAL the copy may hold.
    fn saved_with(&mut self, op: &Op) -> PersistentState {
        match op {
            Op::Initdb => {
                return PersistentState {
                    copy: self.new_copy(),
                    highest: self.saved.highest,
                    ..PersistentState::default()
                };
            }
            Op::Clone(_) | Op::Rewind(_) => {
                let reign = self.view.epoch();
                let lineage = lineage::path(&self.view, reign).unwrap_or_default();
                self.saved.highest = self.saved.highest.max(reign);
                let (copy, mending) = (self.new_copy(), matches!(op, Op::Rewind(_)));
                // The store may still say so of this member, also if that was forgotten with the copy before. Others count on
                // it only where commits wait for members.
                let forgotten = if self.is_synchronous() { reign } else { Epoch(0) };
                let pledged = if mending { self.saved.pledged } else { forgotten };
                let highest = self.saved.highest;
                return PersistentState {
                    copy,
                    lineage,
                    mending,
                    highest,
                    pledged,
                    ..PersistentState::default()
                };
            }
            Op::SetAside => {
                return PersistentState { highest: self.saved.highest, ..PersistentState::default() };
            }
            Op::Follow(_) => {
                let reign = self.view.epoch();
                let path = lineage::path(&self.view, reign).unwrap_or_default();
                lineage::extend(&mut self.saved.lineage, &path);
                self.saved.highest = self.saved.highest.max(reign);
                (self.saved.led, self.saved.pledged) = (Epoch(0), Epoch(0));
            }
            Op::Promote | Op::StartInPlace => self.note_own_reign(),
            // Before the pledge itself: whoever restarts must not take WAL while it may still reach the store.
            Op::CloseSources => self.saved.pledged = self.view.epoch(),
            Op::Look
            | Op::StartStandby
            | Op::Require(_)
            | Op::Settle
            | Op::Checkpoint
            | Op::Stop
            | Op::Kill => {}
        }
        self.saved.clone()
    }

    fn note_own_reign(&mut self) {
        let Some(lease) = &self.lease else { return };
        let own = (lease.epoch, lease.nonce);
        self.saved.highest = self.saved.highest.max(lease.epoch);
        (self.saved.led, self.saved.pledged) = (lease.epoch, Epoch(0));
        if self.saved.lineage.last() != Some(&own) {
            self.saved.lineage.push(own);
        }
    }

    fn new_copy(&mut self) -> DataDirId {
        DataDirId(self.draw())
    }

    pub(crate) fn performed(&mut self, out: &mut Out, id: OpId, performed: OperationResult) {
        let Some(lane) = self.lane.take_if(|lane| lane.id == id) else { return };
        let does = performed.failure.is_none() && lane.op != Op::Look;
        self.note_proof(out.now, does || matches!(performed.found.instance, Instance::Primary { .. }));
        self.see_instance(out.now, performed.found);
        if self.instance == Instance::Unknown {
            let killed = lane.op == Op::Kill && performed.failure.is_none();
            self.blind = self.blind.max(if killed { Blind::Killed } else { Blind::Looked });
        }
        match performed.failure {
            None => {
                if lane.op == Op::Kill {
                    self.guard_lost = false;
                }
                if self.instance == Instance::Unknown {
                    self.order_again = out.now + self.config.retry_after;
                }
                self.failing = self.failing.take().filter(|failing| failing.op != lane.op);
                self.op_done(out, lane.op);
            }
            Some(why) => {
                self.order_again = out.now + self.config.retry_after;
                self.note_failure(out.now, &lane.op);
                self.op_failed(out, lane.op.clone(), &why);
                out.tell(Event::Failed { op: lane.op, why });
            }
        }
    }

    /// What brings a copy back is tried less and less often while it fails; so is the start of the first primary, for which
    /// nobody could stand in. What else opens a PostgreSQL under a lease, or ends one, never waits longer.
    fn note_failure(&mut self, now: Time, op: &Op) {
        let opens_first = *op == Op::StartInPlace && matches!(self.role, Role::Promoting);
        if !(op.is_deferrable() || opens_first) || self.config.retry_longest <= self.config.retry_after {
            return;
        }
        let epoch = self.view.epoch();
        let before = self.failing.take().filter(|failing| failing.op == *op && failing.epoch == epoch);
        let (first, longest) = (self.config.retry_after, self.config.retry_longest);
        let backoff = Backoff::after(before.map(|failing| failing.backoff), first, longest, now);
        self.failing = Some(Failing { op: op.clone(), epoch, backoff });
    }

    /// A promotion has failed: the next one is tried later, and later each time, up to 20 times `retry_longest`.
    pub(crate) fn rest_after_failure(&mut self, now: Time) {
        let first = self.config.retry_longest;
        if first > self.config.retry_after {
            self.rest = Some(Backoff::after(self.rest.take(), first, first.times(20), now));
        }
    }

    fn op_done(&mut self, out: &mut Out, op: Op) {
        match (&mut self.role, op) {
            (Role::Candidate(candidate), Op::CloseSources) => candidate.closed = true,
            (Role::Primary(_), Op::Checkpoint) => self.checkpointed(out),
            (Role::Primary(reigning), Op::Settle) => reigning.settled = true,
            (_, Op::Promote | Op::StartInPlace) => {
                self.answer_restart(out, None);
                self.pause.owes = false;
                self.opened = out.now;
                self.note_acks();
            }
            (_, Op::Require(_)) => self.note_acks(),
            (_, Op::Rewind(_)) => out.tell(Event::Rewound { epoch: self.saved.highest }),
            (_, Op::Follow(_)) => self.pause.owes = false,
            (_, Op::StartStandby) => {
                self.answer_restart(out, None);
                self.saved.led = Epoch(0);
                // Whoever is still named as holder has to lead again.
                self.pause.owes &= self.holds_on_paper() || self.holds_in_pause();
            }
            (_, _) => {}
        }
    }

    fn op_failed(&mut self, out: &mut Out, op: Op, why: &Failure) {
        match (&mut self.role, op) {
            (Role::Leaving(leaving), Op::Kill) => leaving.unsure = true,
            (Role::Primary(_), Op::Checkpoint) => self.checkpointed(out),
            (Role::Promoting, Op::Promote | Op::StartInPlace) => self.promotion_failed(out, why),
            (role, op @ (Op::StartInPlace | Op::StartStandby)) => {
                if let (Role::Primary(reigning), Op::StartInPlace, Failure::TimedOut) = (role, op, why) {
                    // It had all the time there is.
                    reigning.restarts = self.config.restarts_max;
                }
                self.answer_restart(out, Some(why));
            }
            (_, Op::Rewind(_)) if *why == Failure::Hopeless => self.beyond_rewinding = self.saved.copy,
            (_, _) => {}
        }
    }
}
