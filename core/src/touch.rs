//! A walk over everything in a node that is only meaningful relative to something else: times, revisions, random
//! marks, numbers of effects. The model checker uses it to give states one canonical form; a debugger could use it to
//! show them.

use crate::asking::Watched;
use crate::instance::PersistentState;
use crate::node::Node;
use crate::pause::Fence;
use crate::store::{Heartbeat, Key, LeaseRecord, Record, Txn, TxnResult, Versioned, WatchEvent};
use crate::store::{Request, Response, View};
use crate::{DataDirId, Epoch, Incarnation, Nonce, OpId, Revision, Role, Span, Time};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

/// Takes each such value in a fixed order.
pub trait StateVisitor {
    /// A time of which it matters how long ago it was, up to `longest`.
    fn past(&mut self, time: &mut Time, longest: Span);
    /// Since when the lease is unchanged, and when the store was asked for what is known. Both matter only by the
    /// moments that lie so long after the first.
    fn seen(&mut self, seen: &mut Time, asked: &mut [&mut Time], moments: &[Span]);
    /// The fence that the guard has acknowledged; once it has fallen it doesn't matter for whom.
    fn armed(&mut self, epoch: &mut Epoch, until: &mut Time);
    /// A time that matters only while it lies in the future.
    fn due(&mut self, time: &mut Time);
    /// The revision of this record, as somebody knows it; 0 means absent and must stay 0.
    fn revision(&mut self, key: &Key, revision: &mut Revision);
    /// The revision of an answered write, which its sender will know all that it has written by.
    fn committed(&mut self, revision: &mut Revision);
    /// The revision that what a node knows is current at.
    fn known(&mut self, revision: &mut Revision);
    /// The revision that an answer on its way is current at.
    fn answered(&mut self, revision: &mut Revision);
    /// The revision that was known when a request was sent.
    fn floor(&mut self, revision: &mut Revision);
    /// The mark of a reign.
    fn nonce(&mut self, nonce: &mut Nonce);
    /// A life of an agent.
    fn boot(&mut self, boot: &mut Incarnation);
    /// A copy of the data; 0 means none and must stay 0.
    fn copy(&mut self, copy: &mut DataDirId);
    /// An effect under way.
    fn op(&mut self, op: &mut OpId);
    /// The highest number of an effect under way, after all were touched.
    fn last_op(&self) -> u32;
    /// A view that others may share. Says whether it was met before: then it is now what it became then.
    fn met(&mut self, view: &mut Arc<View>) -> bool;
    /// A view that was not, and what has become of it.
    fn became(&mut self, before: Arc<View>, view: &mut Arc<View>);
}

impl Node {
    /// Walks over this node.
    pub fn visit(&mut self, t: &mut dyn StateVisitor) {
        t.boot(&mut self.boot);
        self.draws = 0;
        visit_persistent_state(&mut self.saved, t);
        t.copy(&mut self.beyond_rewinding);
        self.given_up.iter_mut().for_each(|(copy, _)| t.copy(copy));
        visit_shared(&mut self.view, t);
        self.touch_seen(t);
        t.due(&mut self.ask_again);
        t.due(&mut self.order_again);
        let failing = self.failing.iter_mut().map(|failing| &mut failing.backoff);
        failing.chain(&mut self.rest).chain(&mut self.offered).for_each(|backoff| t.due(&mut backoff.until));
        t.due(&mut self.arm_again);
        if let Some(since) = &mut self.since {
            since.copies.values_mut().for_each(|copy| t.copy(copy));
        }
        if self.is_synchronous() || self.config.forget_after > Span::ZERO {
            t.past(&mut self.opened, self.config.handover_patience.max(self.config.forget_after));
        } else {
            self.opened = Time(0);
        }
        let watched = self.view.reign.as_ref().is_some_and(|reign| reign.suspect_after > Span::ZERO);
        if watched && self.config.calm_after > Span::ZERO {
            t.past(&mut self.admission.1, self.config.calm_after);
        } else {
            self.admission.1 = Time(0);
        }
        if self.config.suspect_after > Span::ZERO {
            t.past(&mut self.reached, self.config.suspect_after);
        }
        self.bound.iter_mut().for_each(|bound| t.due(&mut bound.until));
        self.streamed.values_mut().for_each(|last| t.past(last, self.config.forget_after));
        self.requiring.values_mut().for_each(|copy| t.copy(copy));
        if self.config.health_age > Span::ZERO {
            t.past(&mut self.health.proved, self.config.health_age);
            t.past(&mut self.health.heard, self.config.health_age);
        }
        self.successor_seen.iter_mut().for_each(|asked| t.past(asked, crate::successor::ANSWER_LIFETIME));
        if let Some((epoch, until)) = &mut self.armed {
            t.armed(epoch, until);
        }
        self.touch_requests(t);
        self.touch_role(t);
        self.next_op = t.last_op();
    }

    fn touch_seen(&mut self, t: &mut dyn StateVisitor) {
        let moments = self.moments();
        let mut asked: Vec<&mut Time> = self.read.iter_mut().collect();
        if let Some(asking) = &mut self.asking {
            if asking.put.is_empty() {
                asked.push(&mut asking.sent);
            } else {
                // When a write was sent is of no interest to anybody: a claim remembers that itself.
                asking.sent = Time(0);
            }
        }
        t.seen(&mut self.seen, &mut asked, &moments);
    }

    /// How long after a change of the lease it may be somebody's turn, in ascending order.
    fn moments(&self) -> Vec<Span> {
        let patience = self.config.handover_patience;
        match &self.view.reign {
            None => vec![self.config.ttl.times(6)],
            Some(reign) if reign.released.is_none() => {
                let early = Some(reign.suspect_after).filter(|after| *after > Span::ZERO);
                [Span::ZERO].into_iter().chain(early).chain([self.patience(reign)]).collect()
            }
            Some(_) => (0..4).map(|turn| patience.times(turn)).collect(),
        }
    }

    /// How long after it was sent a request for authority is worth nothing any more.
    fn worth(&self) -> Span {
        self.config.lease_duration() - self.config.stop_budget
    }

    fn touch_requests(&mut self, t: &mut dyn StateVisitor) {
        let worth = self.worth();
        if let Some(asking) = &mut self.asking {
            t.op(&mut asking.id);
            t.floor(&mut asking.floor);
            asking.put.iter_mut().for_each(|record| visit_record(record, t));
        }
        if let Some(lane) = &mut self.lane {
            t.op(&mut lane.id);
        }
        if let Some(lease) = &mut self.lease {
            t.nonce(&mut lease.nonce);
            t.due(&mut lease.authority);
            t.revision(&Key::Reign, &mut lease.reign);
            t.revision(&Key::Beat, &mut lease.beat);
            t.due(&mut lease.next);
            if let Fence::Asked(fence) = &mut lease.fence {
                t.due(fence);
            }
            let promised = lease.promises.values_mut().chain(&mut lease.covered);
            promised.for_each(|asked| t.past(asked, self.config.lease_duration()));
            if let Some(unsettled) = &mut lease.unsettled {
                t.past(&mut unsettled.sent, worth);
                unsettled
                    .rule
                    .iter_mut()
                    .flat_map(|rule| rule.members.values_mut())
                    .for_each(|copy| t.copy(copy));
            }
            if let Some(sending) = &mut lease.sending {
                t.op(&mut sending.id);
                t.past(&mut sending.sent, worth);
                t.floor(&mut sending.floor);
                sending.put.iter_mut().for_each(|record| visit_record(record, t));
            }
        }
        self.restart.iter_mut().for_each(|restart| t.due(&mut restart.until));
        if let Some(pending) = &mut self.pending {
            t.due(&mut pending.until);
            pending.consent.iter_mut().for_each(|consent| {
                t.copy(&mut consent.copy);
                t.revision(&Key::Beat, &mut consent.beat);
            });
        }
    }

    fn touch_role(&mut self, t: &mut dyn StateVisitor) {
        let worth = self.worth();
        let turns = self.config.election_window + self.config.handover_patience.times(4);
        match &mut self.role {
            Role::Candidate(candidate) => {
                touch_watched(&mut candidate.base, t);
                t.past(&mut candidate.since, turns);
                candidate.yields = false;
            }
            Role::Claiming(claim) => {
                t.nonce(&mut claim.nonce);
                t.past(&mut claim.sent, worth);
                touch_watched(&mut claim.base, t);
                claim.electors.iter_mut().for_each(|(key, revision)| t.revision(key, revision));
            }
            Role::Primary(reigning) => reigning.catch_up.iter_mut().for_each(|(_, until)| t.due(until)),
            Role::Starting
            | Role::Vacant
            | Role::Bootstrap
            | Role::Standby
            | Role::Promoting
            | Role::Leaving(_)
            | Role::Frozen(_)
            | Role::Stopped => {}
        }
    }
}

/// Walks over what is kept beside the data.
pub fn visit_persistent_state(saved: &mut PersistentState, t: &mut dyn StateVisitor) {
    t.copy(&mut saved.copy);
    saved.lineage.iter_mut().for_each(|(_, nonce)| t.nonce(nonce));
}

/// Walks over what somebody knows, or the store holds. Nothing in it belongs to a host, so once is enough for all who
/// share it.
pub fn visit_shared(view: &mut Arc<View>, t: &mut dyn StateVisitor) {
    if t.met(view) {
        return;
    }
    let before = Arc::clone(view);
    let touched = Arc::make_mut(view);
    t.known(&mut touched.as_of);
    visit_view(touched, t);
    t.became(before, view);
}

fn touch_watched(watched: &mut Watched, t: &mut dyn StateVisitor) {
    t.revision(&Key::Initialize, &mut watched.initialize);
    touch_at(&Key::Reign, watched.reign.as_mut(), t, touch_reign);
    touch_at(&Key::Beat, watched.beat.as_mut(), t, touch_beat);
}

/// Walks over the records of a view.
pub fn visit_view(view: &mut View, t: &mut dyn StateVisitor) {
    touch_at(&Key::Initialize, view.initialize.as_mut(), t, |v, t| t.boot(&mut v.boot));
    touch_at(&Key::Reign, view.reign.as_mut(), t, touch_reign);
    touch_at(&Key::Beat, view.beat.as_mut(), t, touch_beat);
    touch_at(&Key::Rule, view.rule.as_mut(), t, touch_rule);
    touch_revision(&Key::Switchover, view.switchover.as_mut(), t);
    touch_revision(&Key::Leader, view.leader.as_mut(), t);
    for (epoch, at) in &mut view.epochs {
        touch_at(&Key::Epoch(*epoch), Some(at), t, |v, t| t.nonce(&mut v.nonce));
    }
    for (name, at) in &mut view.pledges {
        touch_at(&Key::Pledge(name.clone()), Some(at), t, |v, t| t.copy(&mut v.copy));
    }
    for (name, at) in &mut view.members {
        touch_at(&Key::Member(name.clone()), Some(at), t, |v, t| t.copy(&mut v.copy));
    }
}

fn touch_reign(reign: &mut LeaseRecord, t: &mut dyn StateVisitor) {
    t.boot(&mut reign.boot);
    t.nonce(&mut reign.nonce);
}

/// Its revision says as much as its mark, as long as the store isn't restored.
fn touch_beat(beat: &mut Heartbeat, _: &mut dyn StateVisitor) {
    beat.mark = Nonce(0);
}

fn touch_rule(rule: &mut crate::store::QuorumRecord, t: &mut dyn StateVisitor) {
    t.copy(&mut rule.leader_copy);
    rule.quorum.members.values_mut().for_each(|copy| t.copy(copy));
}

fn touch_revision<T>(key: &Key, at: Option<&mut Versioned<T>>, t: &mut dyn StateVisitor) {
    if let Some(at) = at {
        t.revision(key, &mut at.revision);
    }
}

fn touch_at<T: Clone + PartialEq>(
    key: &Key,
    at: Option<&mut Versioned<T>>,
    t: &mut dyn StateVisitor,
    value: impl Fn(&mut T, &mut dyn StateVisitor),
) {
    if let Some(at) = at {
        t.revision(key, &mut at.revision);
        // Mostly it stays as it is, and shared.
        let mut touched = T::clone(&at.value);
        value(&mut touched, t);
        if touched != *at.value {
            at.value = Arc::new(touched);
        }
    }
}

/// Walks over a record as it is written.
pub fn visit_record(record: &mut Record, t: &mut dyn StateVisitor) {
    match record {
        Record::Initialize(v) => t.boot(&mut v.boot),
        Record::Reign(v) => touch_reign(v, t),
        Record::Beat(v) => touch_beat(v, t),
        Record::Switchover(_) | Record::Leader(_) => {}
        Record::Rule(v) => touch_rule(v, t),
        Record::Epoch(v) => t.nonce(&mut v.nonce),
        Record::Pledge(v) => t.copy(&mut v.copy),
        Record::Member(v) => t.copy(&mut v.copy),
    }
}

/// Walks over a request on its way.
pub fn visit_request(request: &mut Request, t: &mut dyn StateVisitor) {
    if let Request::Transact(Txn { compare, put }) = request {
        compare.iter_mut().for_each(|(key, revision)| t.revision(key, revision));
        put.iter_mut().for_each(|record| visit_record(record, t));
    }
}

/// Walks over an answer on its way.
pub fn visit_response(response: &mut Response, t: &mut dyn StateVisitor) {
    match response {
        Response::Read(Some(view)) | Response::Transact(TxnResult::Refused(view)) => {
            t.answered(&mut view.as_of);
            visit_view(view, t);
        }
        Response::Transact(TxnResult::Committed(revision)) => t.committed(revision),
        Response::Read(None) | Response::Transact(TxnResult::Unknown) => {}
    }
}

/// Walks over news on its way.
pub fn visit_watch_event(news: &mut WatchEvent, t: &mut dyn StateVisitor) {
    if let WatchEvent::Changed(revision, records) = news {
        t.committed(revision);
        records.iter_mut().for_each(|record| visit_record(record, t));
    }
}
