//! The holder's side of the lease: until when may this node's PostgreSQL be writable?
//!
//! The lease is a record that its holder touches ("beats") again and again, by transactions that compare the record
//! itself. A beat that was *sent* at `t0` and committed gives authority until `t0 + T − 2ρT`; a candidate acts only
//! when it has seen neither reign nor beat change for `T` on its own clock. Whatever the two clocks do within their
//! bound ρ, the first ends before the second. Counting from the reply instead of the request would break it: the
//! reply may be any time late. Promises of others are worth as much (`failsafe`).
//!
//! The guard kills PostgreSQL at the fence `F = authority − S`, where S is the time the killing may take.
//!
//! Everything else a holder writes travels in a beat, so there is one transaction at a time, one order of writes, and
//! no write of a holder that isn't also a sign of life.

use crate::node::{Node, Out};
use crate::pause::{Fence, NEVER};
use crate::quorum::Quorum;
use crate::role::leaving::DemotionReason;
use crate::store::{Heartbeat, Key, Record, Request, Txn, TxnResult, View};
use crate::{Effect, Epoch, Event, Lsn, Name, Nonce, OpId, Revision, Role, Time};
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

/// What a holder knows of its own lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Lease {
    /// The reign.
    pub epoch: Epoch,
    /// Its mark.
    pub nonce: Nonce,
    /// The end of the authority that was confirmed so far. It only moves forward, but for the end of a [pause](crate::pause).
    pub authority: Time,
    /// The revision of the reign record; changes only by our own writes.
    pub(crate) reign: Revision,
    /// The revision of the beat record that the next beat compares with.
    pub(crate) beat: Revision,
    /// The beat under way.
    pub(crate) sending: Option<Sending>,
    /// The beats whose outcome is unknown.
    pub(crate) unsettled: Option<Unsettled>,
    /// When each member was last asked for a promise that it has given.
    pub(crate) promises: BTreeMap<Name, Time>,
    /// From when on the last promises of enough of them have counted, if that was longer than the last beat.
    pub(crate) covered: Option<Time>,
    /// When to send the next beat.
    pub(crate) next: Time,
    /// Whether PostgreSQL may outlive it.
    pub(crate) fence: Fence,
    /// Every synchronous commit of this epoch lies at or before this position. `None` while there may be more of them.
    #[cfg_attr(feature = "serde", serde(default))]
    pub(crate) synchronous_end: Option<Lsn>,
}

/// Beats that the store may have got, or may still get.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Unsettled {
    /// When the first of them was sent.
    pub sent: Time,
    /// The rule that was to be written with it. None of those after it writes another.
    pub rule: Option<Quorum>,
}

/// A beat under way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Sending {
    pub id: OpId,
    pub sent: Time,
    pub floor: Revision,
    pub put: Vec<Record>,
}

impl Node {
    /// The end of this node's authority, if it holds the lease.
    ///
    /// Whoever answers clients or routes them asks this at that moment (invariant I12).
    pub fn lease_deadline(&self) -> Option<Time> {
        self.lease.as_ref().map(|lease| lease.authority)
    }

    /// Whether the store is about to say whether this node still holds the lease.
    pub fn awaits_heartbeat(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.sending.is_some())
    }

    /// The fence F: when the guard has to begin killing.
    pub(crate) fn fence(&self) -> Option<Time> {
        let fence = |authority| if authority == NEVER { NEVER } else { authority - self.config.stop_budget };
        self.lease_deadline().map(fence)
    }

    /// Begins a lease whose first transaction was sent at `sent` and is known to be committed.
    pub(crate) fn begin_lease(&mut self, out: &mut Out, epoch: Epoch, nonce: Nonce, sent: Time) {
        // In a pause PostgreSQL has no fence, and needs none.
        let paused = self.is_endless() && self.keeps_off();
        let authority = if paused { NEVER } else { sent + self.config.lease_duration() };
        self.lease = Some(Lease {
            epoch,
            nonce,
            authority,
            reign: self.view.revision(&Key::Reign),
            beat: self.view.revision(&Key::Beat),
            sending: None,
            unsettled: None,
            promises: BTreeMap::new(),
            covered: None,
            next: sent + self.beat_every(),
            fence: if paused { Fence::Gone } else { Fence::Falls },
            // The previous agent of a resumed epoch may have run in synchronous mode.
            synchronous_end: (self.admitted() != epoch).then_some(Lsn(0)),
        });
        self.note_synchronous_end();
        self.note_proof(out.now, true);
        self.opened = out.now;
        self.arm(out);
    }

    /// Tells the guard the present fence.
    pub(crate) fn arm(&mut self, out: &mut Out) {
        if let (Some(lease), Some(until)) = (&self.lease, self.fence()) {
            out.push(Effect::Arm { epoch: lease.epoch, until });
            if self.armed.is_none() {
                self.arm_again = out.now + self.config.retry_after;
            }
        }
    }

    /// Whether the guard has acknowledged a fence of the present reign that hasn't fallen yet.
    pub(crate) fn is_armed(&self, now: Time) -> bool {
        match (self.armed, &self.lease) {
            (Some((epoch, until)), Some(lease)) => epoch == lease.epoch && now < until,
            (_, _) => false,
        }
    }

    /// Notices a lost or ending lease.
    pub(crate) fn watch_lease(&mut self, out: &mut Out) {
        if self.lease.is_none() {
            return;
        }
        if self.frozen.is_some() && !matches!(self.role, Role::Leaving(_)) {
            return self.lose(out, Event::LostLease { to: None });
        }
        if !self.reigns() {
            let to = self.view.reign.as_ref().map(|reign| reign.holder.clone());
            return self.lose(out, Event::LostLease { to });
        }
        let fence = self.fence().unwrap_or_default();
        if out.now >= fence || self.may_be_of_a_lost_store() {
            return self.lose(out, Event::LostLease { to: None });
        }
        // What a person has stopped in a pause isn't given back for that.
        let down = self.pause.wanted && self.is_at_rest();
        if self.is_fence_near(out.now) && !down && !matches!(self.role, Role::Leaving(_)) {
            out.tell(Event::LeaseEnds { fence_in: fence.since(out.now) });
            self.leave(out, DemotionReason::LeaseEnds);
        }
    }

    /// Whether there is just time left for an orderly stop.
    pub(crate) fn is_fence_near(&self, now: Time) -> bool {
        now + self.config.demote_lead >= self.fence().unwrap_or_default()
    }

    /// Whether, as far as this node knows, the store still names its own lease.
    fn reigns(&self) -> bool {
        match (&self.lease, &self.view.reign) {
            (Some(lease), Some(reign)) => {
                reign.epoch == lease.epoch && reign.nonce == lease.nonce && reign.boot == self.boot
            }
            (_, _) => false,
        }
    }

    /// Whether the reign in view was given back. A beat after that would only be in the way of whoever stands next.
    fn has_released(&self) -> bool {
        self.view.reign.as_ref().is_some_and(|reign| reign.released.is_some())
    }

    /// Whether a release may be among what was sent with an unknown outcome: nothing runs any more.
    fn may_have_given_back(&self) -> bool {
        let unsettled = self.lease.as_ref().is_some_and(|lease| lease.unsettled.is_some());
        unsettled && matches!(self.role, Role::Leaving(_)) && !self.instance.is_running()
    }

    /// Whether this lease may have been given back, and taken, before the store went back. It isn't kept then, nor given
    /// back again: a beat would refute who knows of the reign that followed.
    fn may_be_of_a_lost_store(&self) -> bool {
        self.may_have_given_back() && (self.frozen.is_some() || self.store_is_behind().is_some())
    }

    /// The lease is over: nothing of the instance may stay writable.
    fn lose(&mut self, out: &mut Out, event: Event) {
        self.lease = None;
        if self.is_left_alone() {
            out.tell(Event::LeftAlone);
            self.role = Role::Standby;
        } else {
            out.tell(event);
            // What a person has stopped in a pause isn't started for that.
            let stays_down = self.keeps_off() && self.is_at_rest();
            self.leave(out, DemotionReason::Lost);
            self.pause.owes &= !stays_down;
        }
    }

    /// Sends the next beat, when it is due or there is something to write.
    pub(crate) fn beat(&mut self, out: &mut Out) {
        let Some(lease) = self.lease.as_ref().filter(|lease| lease.sending.is_none()) else { return };
        let due = lease.next <= out.now;
        if self.has_released() || (!due && self.ask_again > out.now) {
            return;
        }
        let wanted = self.wanted_records(out.now);
        if wanted.is_empty() && (!due || self.lets_lapse()) {
            return;
        }
        let (reign, beat, epoch) = (lease.reign, lease.beat, lease.epoch);
        let mut compare = vec![(Key::Reign, reign), (Key::Beat, beat)];
        for key in wanted.iter().map(Record::key).filter(|key| *key != Key::Reign) {
            compare.push((key.clone(), self.view.revision(&key)));
        }
        for name in wanted.iter().flat_map(counted) {
            let key = Key::Member(name.clone());
            compare.push((key.clone(), self.view.revision(&key)));
        }
        if gives_back(&wanted) || self.may_have_given_back() {
            // Written anew by who knows of a later reign: then the one to give back is of a store that went back.
            compare.push((Key::Rule, self.view.revision(&Key::Rule)));
        }
        let end = self.end_of(epoch, admits(&wanted, self.admitted()));
        let mut put = vec![Record::Beat(Heartbeat { epoch, end, mark: Nonce(self.draw()) })];
        put.extend(wanted);
        let id = self.new_op();
        let sending = Sending { id, sent: out.now, floor: self.view.as_of, put: put.clone() };
        if let Some(lease) = &mut self.lease {
            lease.sending = Some(sending);
        }
        let until = out.now + self.config.store_patience;
        out.push(Effect::Store { id, until, request: Request::Transact(Txn { compare, put }) });
    }

    /// The end of this reign's WAL, as far as it was ever published: whoever stands later is measured against it, so an
    /// instance that can't be looked at just now doesn't take it back. What is there at the admission is what counts from
    /// then on, however much was lost; before it nobody else can have any of this reign's WAL, nor lack it.
    pub(crate) fn end_of(&self, epoch: Epoch, admission: bool) -> Lsn {
        let published = self.view.beat.as_ref().filter(|beat| beat.epoch == epoch);
        let published = published.map_or(Lsn(0), |beat| beat.end);
        match self.instance.data() {
            Some(data) if admission => data.position.lsn,
            Some(_) if self.admitted() < epoch => published,
            Some(data) => data.position.lsn.max(published),
            None => published,
        }
    }

    /// The last reign in which somebody was admitted.
    pub(crate) fn admitted(&self) -> Epoch {
        self.view.rule.as_ref().map_or(Epoch(0), |rule| rule.epoch)
    }

    /// Takes the answer to the beat under way.
    pub(crate) fn beat_answered(&mut self, out: &mut Out, answer: TxnResult) {
        let Some(sending) = self.lease.as_mut().and_then(|lease| lease.sending.take()) else { return };
        match answer {
            TxnResult::Committed(revision) => self.beat_committed(out, sending, revision),
            TxnResult::Refused(view) => self.beat_refused(out, sending.floor, view),
            TxnResult::Unknown => self.beat_unknown(out, sending),
        }
    }

    /// Its compares held, so no beat of unknown outcome was applied before it, and none can be any more.
    fn beat_committed(&mut self, out: &mut Out, sending: Sending, revision: Revision) {
        self.see_records(out.now, sending.put, revision);
        let authority = sending.sent + self.config.lease_duration();
        let next = sending.sent + self.beat_every();
        let reign = self.view.revision(&Key::Reign);
        if let Some(lease) = &mut self.lease {
            lease.authority = lease.authority.max(authority);
            (lease.reign, lease.beat) = (reign, revision);
            (lease.unsettled, lease.next) = (None, next);
        }
        self.arm(out);
    }

    /// Something else moved. If that is the beat, and the reign is still ours, it was an earlier beat of ours with unknown
    /// outcome: which of them isn't known, so authority counts from the sending of the first. If the beat hasn't moved, the
    /// outcome is as unknown as before: one of them may still be applied. And an older beat than the last known one says
    /// nothing of them: it is of a store that was restored.
    fn beat_refused(&mut self, out: &mut Out, floor: Revision, view: View) {
        self.see_view(out.now, view, floor);
        if !self.reigns() {
            return;
        }
        if self.may_be_of_a_lost_store() {
            return self.lose(out, Event::LostLease { to: None });
        }
        let (reign, beat) = (self.view.revision(&Key::Reign), self.view.revision(&Key::Beat));
        let length = self.config.lease_duration();
        let Some(lease) = &mut self.lease else { return };
        if let Some(unsettled) = lease.unsettled.as_ref().filter(|_| beat > lease.beat) {
            lease.authority = lease.authority.max(unsettled.sent + length);
        }
        if beat != lease.beat {
            lease.unsettled = None;
        }
        (lease.reign, lease.beat, lease.next) = (reign, beat, out.now);
        self.arm(out);
    }

    fn beat_unknown(&mut self, out: &mut Out, Sending { sent, put, .. }: Sending) {
        let again = out.now + self.config.retry_after;
        self.ask_again = again;
        let Some(lease) = &mut self.lease else { return };
        let rule = put.into_iter().find_map(|record| match record {
            Record::Rule(rule) => Some(rule.quorum),
            _ => None,
        });
        lease.unsettled.get_or_insert(Unsettled { sent, rule });
        lease.next = again;
        let authority_left = lease.authority.since(out.now);
        if !self.is_in_failsafe() && !self.has_no_fence() {
            out.tell(Event::BeatMissed { authority_left });
        }
        self.live_on_promises(out);
    }
}

/// The members whose copies a record counts on: whoever has another one by now has lost what it acknowledged.
fn counted(record: &Record) -> impl Iterator<Item = &Name> {
    let rule = match record {
        Record::Rule(rule) if rule.quorum.acks > 0 => Some(rule),
        _ => None,
    };
    rule.into_iter().flat_map(|rule| rule.quorum.members.keys())
}

/// Whether these records give a lease back.
fn gives_back(records: &[Record]) -> bool {
    records.iter().any(|record| matches!(record, Record::Reign(reign) if reign.released.is_some()))
}

/// Whether these records admit the first clients of a reign.
fn admits(wanted: &[Record], admitted: Epoch) -> bool {
    wanted.iter().any(|record| matches!(record, Record::Rule(rule) if rule.epoch > admitted))
}
