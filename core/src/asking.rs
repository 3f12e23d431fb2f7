//! What a node knows of the store, what it asks, and when it believes that the store went back.

use crate::event::NeedsOperator;
use crate::failsafe::Bound;
use crate::node::{Node, Out};
use crate::store::{
    Heartbeat, Key, LeaseRecord, Member, Record, Request, Response, Txn, TxnResult, Versioned, View,
};
use crate::{DataDirId, Effect, Epoch, Lsn, OpId, Revision, Role, Span, Time};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

/// A request to the store under way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Asking {
    pub id: OpId,
    pub sent: Time,
    /// A read whose answer may be older than what was seen, or missed, since: below this epoch it doesn't do.
    pub doubt_below: Epoch,
    /// The store's revision known when it was sent; an answer from before it means that the store went back.
    pub floor: Revision,
    pub put: Vec<Record>,
}

/// What is waited for to change. Not their revisions alone: a store that was restored gives those once more, to other
/// records.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Watched {
    pub reign: Option<Versioned<LeaseRecord>>,
    pub beat: Option<Versioned<Heartbeat>>,
    /// Of the claim to the bootstrap.
    pub initialize: Revision,
}

impl Node {
    /// Takes the answer to a beat or to any other request; one that nobody waits for any more changes nothing.
    pub(crate) fn answered(&mut self, out: &mut Out, id: OpId, response: Response) {
        let beats = self.lease.as_ref().and_then(|lease| lease.sending.as_ref());
        if beats.is_some_and(|sending| sending.id == id) {
            if let Response::Transact(answer) = response {
                self.beat_answered(out, answer);
            }
            return;
        }
        let Some(asking) = self.asking.take_if(|asking| asking.id == id) else { return };
        match response {
            Response::Read(Some(view)) => {
                let first = self.read.is_none();
                if first {
                    // Nothing was seen before, so nothing has been unchanged since before now.
                    self.seen = out.now;
                }
                self.see_view(out.now, view, asking.floor);
                // What an earlier agent of this member may have promised. It waits for the lapse anyway, if not for a silence.
                let watched = |reign: &Versioned<LeaseRecord>| first && reign.suspect_after > Span::ZERO;
                if let Some(reign) = self.view.reign.clone().filter(watched) {
                    self.bind(Bound { epoch: reign.epoch, until: out.now + reign.ttl, end: Lsn(0) });
                }
                self.read = Some(asking.sent);
                self.stale = self.view.epoch() < asking.doubt_below;
            }
            Response::Transact(TxnResult::Committed(revision)) => {
                let withdraws = |record: &Record| matches!(record, Record::Pledge(pledge) if !pledge.held);
                // Whoever stands again by now is about to pledge anew.
                let stands = matches!(self.role, Role::Candidate(_));
                if !stands && asking.put.iter().any(withdraws) {
                    self.saved.pledged = Epoch(0);
                }
                self.see_records(out.now, asking.put, revision);
            }
            Response::Transact(TxnResult::Refused(view)) => self.see_view(out.now, view, asking.floor),
            Response::Read(None) | Response::Transact(TxnResult::Unknown) => {
                self.stale = true;
                self.ask_again = out.now + self.config.retry_after;
            }
        }
    }

    /// Takes over records that were written at `revision`.
    pub(crate) fn see_records(&mut self, now: Time, records: Vec<Record>, revision: Revision) {
        let before = self.watched();
        let view = Arc::make_mut(&mut self.view);
        for record in records {
            view.put(record, revision);
        }
        self.notice_change(now, before);
    }

    /// Takes over a complete view. `floor` is the revision that was known when it was asked for.
    pub(crate) fn see_view(&mut self, now: Time, view: View, floor: Revision) {
        let known = self.saved.highest.max(self.view.epoch());
        if view.as_of < floor || (view.as_of >= self.view.as_of && view.epoch() < known) {
            self.frozen = Some(NeedsOperator::StoreWentBack { seen: known, found: view.epoch() });
        }
        let before = self.watched();
        if view.as_of < self.view.as_of && view.as_of >= floor {
            // The watch was faster; but what it told may not be all.
            Arc::make_mut(&mut self.view).merge(view);
        } else {
            self.view = Arc::new(view);
        }
        self.notice_change(now, before);
    }

    /// Starts the wait anew if what is waited for has changed.
    fn notice_change(&mut self, now: Time, before: Watched) {
        let known = before.reign.as_ref().map_or(self.saved.highest, |reign| reign.epoch);
        if self.view.epoch() > known {
            self.note_new_reign();
        }
        if self.watched() != before {
            self.seen = now;
            self.silent = false;
            self.look = self.view.reign.as_ref().is_some_and(|reign| reign.released.is_some());
        }
        if self.admission.0 != self.admitted() {
            self.admission = (self.admitted(), now);
        }
    }

    /// What a standby waits for to change, and a candidate for to stay.
    pub(crate) fn watched(&self) -> Watched {
        Watched {
            reign: self.view.reign.clone(),
            beat: self.view.beat.clone(),
            initialize: self.view.revision(&Key::Initialize),
        }
    }

    /// Everything has to be read anew; what is being read doesn't do if it turns out to be of an epoch below this one.
    pub(crate) fn doubt_below(&mut self, epoch: Epoch) {
        self.stale = true;
        if let Some(asking) = self.asking.as_mut().filter(|asking| asking.put.is_empty()) {
            asking.doubt_below = asking.doubt_below.max(epoch);
        }
    }

    /// Whether the store has forgotten a reign, as somebody who has seen it wrote down: those who were away and can't know
    /// of it neither stand nor begin anew then. A holder that beats after that knows better: whoever wrote it is of another
    /// cluster, or of a copy of this one.
    pub(crate) fn store_is_behind(&self) -> Option<NeedsOperator> {
        let (seen, record) = self.view.epochs.last_key_value()?;
        let found = self.view.epoch();
        let refuted = found > Epoch(0) && self.view.revision(&Key::Beat) > record.revision;
        (*seen > found && !refuted).then_some(NeedsOperator::StoreWentBack { seen: *seen, found })
    }

    /// Reads everything anew if something may have been missed.
    pub(crate) fn refresh(&mut self, out: &mut Out) {
        if self.stale {
            self.ask(out, Request::Read);
        }
    }

    /// Sends a request to the store, unless one is under way or the last one failed just now.
    pub(crate) fn ask(&mut self, out: &mut Out, request: Request) {
        if self.asking.is_some() || out.now < self.ask_again {
            return;
        }
        let id = self.new_op();
        let put = match &request {
            Request::Read => Vec::new(),
            Request::Transact(txn) => txn.put.clone(),
        };
        self.asking = Some(Asking { id, sent: out.now, doubt_below: Epoch(0), floor: self.view.as_of, put });
        out.push(Effect::Store { id, until: out.now + self.config.store_patience, request });
    }

    /// Sends a transaction that compares and writes these records.
    pub(crate) fn ask_to_put(&mut self, out: &mut Out, also: &[Key], put: Vec<Record>) {
        let keys = put.iter().map(Record::key).chain(also.iter().cloned());
        let compare = keys.map(|key| (key.clone(), self.view.revision(&key))).collect();
        self.ask(out, Request::Transact(Txn { compare, put }));
    }

    /// Lets others know of this member's copy, so that a holder can list it.
    pub(crate) fn publish(&mut self, out: &mut Out) {
        let idle = matches!(self.role, Role::Standby | Role::Primary(_)) && !self.stale;
        if !idle || self.saved.copy == DataDirId(0) || self.instance.data().is_none() {
            return;
        }
        let (name, copy) = (self.config.me.clone(), self.saved.copy);
        let priority = if self.full { 0 } else { self.config.priority };
        let wanted = Member { name, copy, priority, sync_priority: self.config.sync_priority };
        if self.view.members.get(&self.config.me).is_none_or(|known| *known.value != wanted) {
            self.ask_to_put(out, &[], vec![Record::Member(wanted)]);
        }
    }
}
