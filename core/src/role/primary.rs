//! Holds the lease, and PostgreSQL is writable.

use super::Role;
use super::leaving::DemotionReason;
use crate::instance::{Instance, Op};
use crate::node::{Node, Out, Timer};
use crate::orders::{Backoff, Blind};
use crate::store::{EpochRecord, LeaseRecord, Record, Refusal, Released, Switchover};
use crate::{Event, Lsn, Name, Span, Time};
use alloc::vec::Vec;

/// After so long nobody counts a crash any more.
const FORGOTTEN: Span = Span::secs(600);

/// How long the target of a switchover may take to receive the WAL that existed when the switchover was requested.
const CATCH_UP: Span = Span::secs(5);

/// What a primary remembers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct PrimaryState {
    /// Restarts in place that weren't long ago.
    pub(crate) restarts: u8,
    /// A switchover is under way: to this member. The checkpoint before it is being written.
    pub(crate) handing: Option<Name>,
    /// A switchover that can't be done, as it is to be written.
    pub(crate) refused: Option<Switchover>,
    /// The archive was opened, and a checkpoint begun.
    pub(crate) settled: bool,
    /// A switchover waits for a lagging target: the end of the WAL at the request, and the deadline for reaching it.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    pub(crate) catch_up: Option<(Lsn, Time)>,
}

impl Node {
    pub(super) fn primary(&mut self, out: &mut Out) -> Option<Role> {
        if let Some(role) = self.goes(out) {
            return role;
        }
        if self.gives_up_hanging(out) {
            return None;
        }
        if self.writable_on_own_timeline().is_some() {
            // It may be stopping already, to start again.
            if self.lane.as_ref().is_none_or(|lane| lane.op != Op::Stop) {
                self.serve(out);
            }
            return None;
        }
        match &self.instance {
            Instance::Unknown => self.order(out, Op::Look),
            Instance::Stopped { .. } if self.exiting && self.leaves_it_down() => return self.go(out),
            _ if self.keeps_off() => self.hand_over_what_is_down(out),
            Instance::Stopped { .. } => self.restart_in_place(out),
            Instance::Primary { .. }
            | Instance::Standby { .. }
            | Instance::Absent
            | Instance::Incomplete
            | Instance::Foreign(_) => {
                out.tell(Event::PrimaryGivenUp);
                self.leave(out, DemotionReason::GivenUp);
            }
        }
        None
    }

    /// Whether an agent that ends leaves the reign as it is: in a pause nobody is elected because PostgreSQL can't be started first.
    fn leaves_it_down(&self) -> bool {
        self.keeps_off() || (self.pause.wanted && self.is_at_rest() && !self.starts_before_exit())
    }

    /// In a pause a person has stopped the primary, and wants another member to lead.
    fn hand_over_what_is_down(&mut self, out: &mut Out) {
        if let Some(to) = self.wish().and_then(|wish| wish.to).filter(|_| self.is_down_in_pause()) {
            out.tell(Event::HandsOver { to: Some(to.clone()) });
            self.leave(out, DemotionReason::HandOver(Some(to)));
        }
    }

    pub(super) fn primary_timers(&self, timer: &mut dyn FnMut(Time, Timer)) {
        if self.is_synchronous() {
            timer(self.others_until(), Timer::Again);
        }
        self.offered.iter().for_each(|offered| timer(offered.until, Timer::Again));
        self.catch_up().iter().for_each(|(_, until)| timer(*until, Timer::Again));
        if let Some(from) = self.hangs_from().filter(|_| self.may_be_replaced()) {
            timer(from, Timer::Health);
        }
    }

    /// The processes died. This node still has the lease, so it may start them again on the same timeline.
    fn restart_in_place(&mut self, out: &mut Out) {
        if self.exiting && !self.starts_before_exit() {
            return self.leave(out, DemotionReason::Exit);
        }
        let Role::Primary(reigning) = &self.role else { return };
        if self.lane.is_some() {
            return;
        }
        let wanted = self.is_down_to_restart();
        if reigning.restarts >= self.config.restarts_max && !wanted {
            out.tell(Event::PrimaryGivenUp);
            return self.leave(out, DemotionReason::GivenUp);
        }
        self.open(out, Op::StartInPlace);
        if let (Some(_), Role::Primary(reigning)) = (&self.lane, &mut self.role) {
            reigning.settled = false;
            if !wanted {
                reigning.restarts += 1;
                out.tell(Event::PrimaryDied { restart: reigning.restarts });
            }
            self.note_proof(out.now, true);
        }
    }

    fn serve(&mut self, out: &mut Out) {
        let calm = out.now.since(self.opened) >= FORGOTTEN;
        if let Role::Primary(reigning) = &mut self.role
            && calm
        {
            reigning.restarts = 0;
        }
        if !self.exiting
            && !self.is_due_to_restart()
            && !self.is_handing()
            && let Some(acks) = self.due_acks(out.now)
        {
            self.order(out, Op::Require(acks));
        }
        // Whoever ends doesn't wait for the store to know who may lead.
        if let Some(wish) = self.wish().filter(|_| !self.exiting || self.may_hand_over()) {
            self.switch_over(out, &wish);
        } else if self.exiting {
            self.checkpoint_first(out);
        } else if self.restart.is_some() {
            self.stop_to_restart(out);
        } else if !self.yields_for_room(out)
            && matches!(self.role, Role::Primary(PrimaryState { settled: false, .. }))
        {
            self.order(out, Op::Settle);
        }
    }

    /// Whether somebody is there to whom an operator wants it handed over.
    pub(crate) fn is_handing(&self) -> bool {
        let begun = matches!(&self.role, Role::Primary(PrimaryState { handing: Some(_), .. }));
        begun || self.wish().is_some_and(|wish| self.target(wish.to.as_ref()).is_ok())
    }

    /// Hands over to whom an operator wants, or writes down why not.
    fn switch_over(&mut self, out: &mut Out, wish: &Switchover) {
        let Role::Primary(reigning) = &self.role else { return };
        if reigning.handing.is_some() {
            return self.checkpoint_first(out);
        }
        if reigning.refused.as_ref().is_some_and(|refused| refused.to == wish.to) {
            return;
        }
        let target = self.target(wish.to.as_ref());
        let awaited = self.is_synchronous() && out.now < self.others_until();
        if target.is_err() && (awaited || self.requires() || self.due_rule(wish.epoch, out.now).is_some()) {
            // Who has come back just now is about to be listed.
            return;
        }
        match target {
            // It may be about to leave the list of those who may lead.
            Ok(_) if !self.may_hand_over() => {}
            Ok(to) => {
                let Role::Primary(reigning) = &mut self.role else { return };
                reigning.handing = Some(to);
                self.checkpoint_first(out);
            }
            Err(why) => {
                if !self.awaits_catch_up(out.now, wish) {
                    self.refuse(out, wish, why);
                }
            }
        }
    }

    /// Begins or continues the wait for a lagging target. Under heavy writes a healthy standby is always beyond the lag bound, so it
    /// is measured against a fixed position. The shutdown sends it the rest.
    fn awaits_catch_up(&mut self, now: Time, wish: &Switchover) -> bool {
        let lags = !self.exiting && self.has_streaming_target(wish.to.as_ref());
        let (Role::Primary(reigning), Some(data)) = (&mut self.role, self.instance.data()) else {
            return false;
        };
        lags && now < reigning.catch_up.get_or_insert((data.position.lsn, now + CATCH_UP)).1
    }

    /// The position and deadline of that wait.
    pub(crate) fn catch_up(&self) -> Option<(Lsn, Time)> {
        if let Role::Primary(reigning) = &self.role { reigning.catch_up } else { None }
    }

    fn refuse(&mut self, out: &mut Out, wish: &Switchover, why: Refusal) {
        out.tell(Event::SwitchoverRefused { why });
        if let Role::Primary(reigning) = &mut self.role {
            reigning.refused = Some(Switchover { refused: Some(why), ..wish.clone() });
        }
    }

    /// Writes a checkpoint, so that the stop after it is short. Where there is no room for one it would only end PostgreSQL
    /// before others have all of its WAL.
    pub(crate) fn checkpoint_first(&mut self, out: &mut Out) {
        if self.full {
            self.checkpointed(out);
        } else if self.requires() {
            // It may never be proved, if somebody else has set what commits wait for.
            self.order_instead(out, Op::Checkpoint);
        } else {
            self.order(out, Op::Checkpoint);
        }
    }

    /// Where there is no room for more, nothing is committed: a member that has some takes over. It has all WAL by then,
    /// also if the shutdown checkpoint finds no room. If nobody can take over, this one stays, so that people can make room
    /// by deleting rows. That somebody can isn't certain: what streams may have lost its agent, or the store.
    fn yields_for_room(&mut self, out: &mut Out) -> bool {
        if !self.full || self.offered.as_ref().is_some_and(|offered| out.now < offered.until) {
            return false;
        }
        let may = self.may_hand_over() && !self.pause.wanted;
        let Some(to) = self.target(None).ok().filter(|_| may) else { return false };
        let first = self.config.ttl.times(6);
        self.offered = Some(Backoff::after(self.offered.take(), first, Span::MAX, out.now));
        out.tell(Event::LacksRoom { to: to.clone() });
        self.leave(out, DemotionReason::HandOver(Some(to)));
        true
    }

    /// An operator's wish that is meant for just this reign.
    fn wish(&self) -> Option<Switchover> {
        let epoch = self.lease.as_ref()?.epoch;
        let wish = self.view.switchover.as_ref()?;
        (wish.epoch == epoch && wish.refused.is_none()).then(|| Switchover::clone(&wish.value))
    }

    /// The checkpoint before a stop is written (or failed, which only makes the stop longer).
    pub(crate) fn checkpointed(&mut self, out: &mut Out) {
        let Role::Primary(reigning) = &mut self.role else { return };
        let handing = reigning.handing.take();
        self.note_checkpoint(out);
        // It died meanwhile, or nobody knows: whoever is to follow would lack what it hasn't sent.
        let runs = matches!(self.instance, Instance::Primary { .. });
        // Or the store doesn't answer: nobody could follow.
        if !runs || (!self.exiting && !self.may_hand_over()) {
            return;
        }
        if self.exiting && handing.is_none() {
            // In a pause PostgreSQL goes on without its agent.
            if !self.is_soon_without_fence() {
                self.leave(out, DemotionReason::Exit);
            }
            return;
        }
        let Some(to) = handing else { return };
        match self.target(Some(&to)) {
            Err(why @ (Refusal::NotStreaming | Refusal::NotEligible)) if !self.exiting => {
                // The wish may be another one by now: then that is looked at.
                let wish = self.wish().filter(|wish| wish.to.as_ref().is_none_or(|wanted| *wanted == to));
                wish.iter().for_each(|wish| self.refuse(out, wish, why));
            }
            _ => {
                out.tell(Event::HandsOver { to: Some(to.clone()) });
                self.leave(out, DemotionReason::HandOver(Some(to)));
            }
        }
    }

    /// What the holder wants written, beside its sign of life.
    pub(crate) fn wanted_records(&self, now: Time) -> Vec<Record> {
        let mut wanted = Vec::new();
        let Some(lease) = &self.lease else { return wanted };
        match &self.role {
            Role::Promoting | Role::Primary(_) => {
                wanted.extend(self.due_reign());
                // Of rules that may still be written there is only one, and what goes with it waits, too.
                if self.writable_on_own_timeline().is_none() || lease.unsettled.is_some() {
                    return wanted;
                }
                // Whoever it is about to go to stays listed.
                if !matches!(self.role, Role::Primary(PrimaryState { handing: Some(_), .. })) {
                    wanted.extend(self.due_rule(lease.epoch, now).map(Record::Rule));
                }
                wanted.extend(self.unverified_epochs(now));
                wanted.extend(self.refused_switchover());
            }
            Role::Leaving(leaving) => {
                wanted.extend(self.release(&leaving.why).or_else(|| self.due_reign()));
            }
            Role::Starting
            | Role::Vacant
            | Role::Bootstrap
            | Role::Standby
            | Role::Candidate(_)
            | Role::Claiming(_)
            | Role::Frozen(_)
            | Role::Stopped => {}
        }
        wanted
    }

    /// The reigns of this copy's history whose place in it isn't written yet: its own, and any before it whose holder
    /// promoted but could not write any more. And its own once more, when others can be rewound to it.
    fn unverified_epochs(&self, now: Time) -> impl Iterator<Item = Record> {
        let history = self.instance.data().into_iter().flat_map(|data| data.forks.iter());
        history.filter_map(move |(epoch, fork)| {
            let known = self.view.epochs.get(epoch)?;
            let ours = self.saved.lineage.contains(&(*epoch, known.nonce));
            let wanted = EpochRecord { fork: known.fork.or(Some(*fork)), ..EpochRecord::clone(&known.value) };
            ours.then(|| self.with_checkpoint(wanted, now))
                .filter(|wanted| *wanted != *known.value)
                .map(Record::Epoch)
        })
    }

    /// Says of the reign of this node that it can be rewound to, as soon as that is seen.
    ///
    /// Where commits wait for others and nobody is admitted yet, this copy may be the only one with all that was acknowledged,
    /// but for those that left its history: half a rewind of them would leave it alone with that. Whoever can follow as it is
    /// gets the time to do so first.
    fn with_checkpoint(&self, record: EpochRecord, now: Time) -> EpochRecord {
        let present = self.lease.as_ref().is_some_and(|lease| lease.epoch == record.epoch);
        let seen = matches!(self.instance, Instance::Primary { checkpointed: true, .. });
        let alone = self.is_synchronous() && self.admitted() < record.epoch && now < self.others_until();
        EpochRecord { checkpointed: record.checkpointed || (present && seen && !alone), ..record }
    }

    fn refused_switchover(&self) -> Option<Record> {
        let Role::Primary(PrimaryState { refused: Some(refused), .. }) = &self.role else { return None };
        (self.wish()?.to == refused.to).then(|| Record::Switchover(refused.clone()))
    }

    /// The reign given back, once no process of the instance is left.
    fn release(&self, why: &DemotionReason) -> Option<Record> {
        let reign = self.view.reign.as_ref().filter(|reign| reign.released.is_none())?;
        let end = match (&self.instance, &self.lane) {
            (Instance::Stopped { data, clean, .. }, None) => clean.then_some(data.position.lsn),
            (Instance::Absent | Instance::Incomplete, None) => None,
            // All is killed; what is on disk can't be told.
            (Instance::Unknown, None) if self.blind == Blind::Killed => None,
            (_, _) => return None,
        };
        let to = if let DemotionReason::HandOver(to) = why { to.clone() } else { None };
        let released = Some(Released { end, to });
        Some(Record::Reign(LeaseRecord { released, ..LeaseRecord::clone(&reign.value) }))
    }

    /// Clears what an answered wish left behind.
    pub(crate) fn settle_wish(&mut self) {
        let answered = self.view.switchover.as_ref().is_none_or(|wish| wish.refused.is_some());
        if let Role::Primary(reigning) = &mut self.role
            && answered
        {
            (reigning.refused, reigning.catch_up) = (None, None);
        }
    }
}
