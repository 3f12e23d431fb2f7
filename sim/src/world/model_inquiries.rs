//! Leader probes and failsafe requests in models.
//!
//! A probe or a comparison of WAL is answered at once. Where store requests are prompt, a failsafe request arrives at once too,
//! unless it stalls or its recipient is frozen; it may then arrive at any time.
//! A request that is lost or refused fails at once. Its timeout would have the same effect, because the node repeats a
//! request after one tick in either case.

use super::event::{Event, HostId};
use super::host::{Envelope, Message};
use super::output::StepOutput;
use super::state::World;
use primacy_core::inquiry::{Answer, Inquiry, Question};
use primacy_core::store::{Response, TxnResult};
use primacy_core::{Input, Node, OpId, Span, Time};

fn unknown_outcome(op: OpId) -> Input {
    Input::Response(op, Response::Transact(TxnResult::Unknown))
}

/// Whether a timer input would change the node or produce an effect.
pub(super) fn timer_has_work(node: &Node, now: Time) -> bool {
    let mut after = node.clone();
    let actions = after.step(now, Input::Wake);
    !actions.is_empty() || after != *node
}

impl World {
    /// The time at which a store request that is sent now times out, if the node waits for it until `until`.
    pub(super) fn store_timeout(&self, host: HostId, until: Time) -> Time {
        if !self.setup.instant || self.setup.bounds.late_answers {
            return until;
        }
        until.min(self.local(host) + self.setup.configs[usize::from(host)].store_timeout)
    }

    fn open_probe(&self, host: HostId) -> Option<&Inquiry> {
        let node = self.hosts[usize::from(host)].running().filter(|_| self.setup.instant)?;
        node.inquiries().find(|open| matches!(open.question, Question::Liveness(..)))
    }

    /// Answers the host's open probe. Returns whether there is one.
    pub(super) fn answer_probe(&mut self, host: HostId, answered: bool, output: &mut StepOutput) -> bool {
        let Some(id) = self.open_probe(host).map(|probe| probe.id) else { return false };
        self.step_node(host, Input::Answer(id, Answer::Liveness(answered)), output)
    }

    fn is_comparing_wal(&self, host: HostId) -> bool {
        let node = self.hosts[usize::from(host)].running();
        node.is_some_and(|node| node.inquiries().any(|open| matches!(open.question, Question::WalEnd(_))))
    }

    /// If a probe, a comparison of WAL or a failsafe request was just sent, lists the only events allowed next, and returns true.
    pub(super) fn inquiry_events(&self, may_stall: bool, events: &mut Vec<Event>) -> bool {
        let mut hosts = 0..self.hosts.len() as HostId;
        if let Some((host, probe)) = hosts.find_map(|host| Some((host, self.open_probe(host)?))) {
            let is_reachable = self.answer(host, &probe.question) == Answer::Liveness(true);
            // After a false alarm, a reachable leader answers again only in a model that lets it waver.
            let bounds = &self.setup.bounds;
            let is_alarmed =
                bounds.doubts && !bounds.wavers && self.hosts[usize::from(host)].doubts == self.epoch();
            events.extend((is_reachable && !is_alarmed).then_some(Event::Contact(host, true)));
            events.extend((!is_reachable || bounds.doubts).then_some(Event::Contact(host, false)));
            return true;
        }
        if let Some(host) = (0..self.hosts.len() as HostId).find(|host| self.is_comparing_wal(*host)) {
            events.push(Event::Probe(host));
            events.extend(may_stall.then_some(Event::ProbeFails(host)));
            return true;
        }
        if !self.setup.bounds.prompt {
            return false;
        }
        let is_new = |envelope: &&Envelope| {
            !envelope.stalled && matches!(envelope.message, Message::FailsafeRequest { .. })
        };
        let Some(request) = self.flights.iter().find(is_new) else { return false };
        events.push(Event::Deliver(request.id));
        events.extend(may_stall.then_some(Event::Stall(request.id)));
        true
    }

    /// Fails one of the host's failsafe requests that can no longer be granted. Returns whether there was any.
    pub(super) fn fail_lost_request(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let node = self.hosts[usize::from(host)].running().filter(|_| self.setup.instant);
        let is_lost = |open: &&Inquiry| {
            let Question::Grant { member, .. } = &open.question else { return false };
            !self.flights.iter().any(|envelope| match &envelope.message {
                Message::FailsafeRequest { by, asked, .. } => {
                    (*by, *asked) == (host, open.asked) && self.setup.name(envelope.host) == member
                }
                Message::Grant(grant) => {
                    envelope.host == host && grant.asked == open.asked && grant.member == *member
                }
                _ => false,
            })
        };
        let Some(id) = node.and_then(|node| node.inquiries().find(is_lost)).map(|open| open.id) else {
            return false;
        };
        self.step_node(host, Input::Answer(id, Answer::Unknown), output)
    }

    /// Times out one of the host's lost store requests that the node has already repeated. Returns whether there was any. The node
    /// only forgets such a request, so the moment of the timeout makes no difference.
    pub(super) fn forget_lost_store_request(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let (machine, now) = (&self.hosts[usize::from(host)], self.local(host));
        let Some(node) = machine.running().filter(|_| self.setup.instant) else { return false };
        let is_in_flight = |op: OpId| {
            let carries = |message: &Message| matches!(message, Message::Ask(id, _) | Message::Answer(id, _) if *id == op);
            self.flights.iter().any(|envelope| envelope.host == host && carries(&envelope.message))
        };
        let config = node.config();
        let timeout = Span(config.ttl.0 / 2);
        // Only heartbeats and reads are awaited for longer than `store_timeout`, which is one tick.
        let is_overdue = |until: Time| now + config.store_timeout < until && until < now + timeout;
        let lost = machine.waiting.iter().position(|(op, until)| is_overdue(*until) && !is_in_flight(*op));
        // Any input also fires the timers that are due, and their order among the hosts must remain open.
        let Some(at) = lost.filter(|_| !timer_has_work(node, now)) else { return false };
        let (op, _) = self.host(host).waiting.remove(at);
        self.feed_input(host, unknown_outcome(op), output)
    }

    /// In a model without late answers, times out a request as soon as the node finds it overdue. Returns whether there was any.
    pub(super) fn time_out_overdue_request(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        if self.setup.bounds.late_answers {
            return false;
        }
        let machine = &self.hosts[usize::from(host)];
        let Some(node) = machine.running() else { return false };
        let mut waiting = machine.waiting.iter().map(|(op, _)| *op);
        let Some(op) = waiting.find(|op| node.is_overdue(*op) && self.may_expire(host, *op)) else {
            return false;
        };
        // Any input also fires the timers that are due, and their order among the hosts must remain open.
        !timer_has_work(node, self.local(host)) && self.expire(host, op, output)
    }

    /// Sends the failsafe request of a new inquiry, unless its connection cannot be opened.
    pub(super) fn start_inquiry(&mut self, host: HostId, inquiry: &Inquiry, output: &mut StepOutput) {
        let peer = inquiry.question.peer().and_then(|name| self.setup.host(name));
        let listens =
            |peer: HostId| self.hosts[usize::from(peer)].node().is_some() && self.answers_probe(peer, host);
        if self.setup.instant && peer.is_some_and(listens) {
            self.request_grant(host, inquiry, output);
        }
    }
}
