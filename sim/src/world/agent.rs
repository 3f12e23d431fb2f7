//! Between a node and its surroundings: inputs in, effects out, and what travels.

use super::event::{Event, Fault, MessageId, HostId, Site};
use super::host::{Agent, Message, Envelope, SimGuard};
use super::settle::NOBODY;
use super::{StepOutput, World, DataViolation};
use primacy_core::effect::Reply;
use primacy_core::instance::{Op, Operation};
use primacy_core::pause::NEVER;
use primacy_core::store::{Record, Request, Response, TxnResult, WatchEvent};
use primacy_core::{
    Command, Effect, Epoch, FailsafeGrant, FailsafeRequest, Input, MachineId, Node, OpId, RequestId,
    Revision, Time,
};
use std::sync::Arc;
deprecated_aliases!(agent);
/// Names what the settings want, which has no answer.
const SETTINGS: RequestId = RequestId(2);

/// The kind of an input in a word or two.
pub fn input_label(input: &Input) -> &'static str {
    match input {
        Input::Wake => "wake",
        Input::News(WatchEvent::Changed(..)) => "news",
        Input::News(WatchEvent::Interrupted) => "watch interrupted",
        Input::Answered(_, Response::Read(Some(_))) => "read",
        Input::Answered(_, Response::Read(None)) => "read unanswered",
        Input::Answered(_, Response::Transact(TxnResult::Committed(_))) => "committed",
        Input::Answered(_, Response::Transact(TxnResult::Refused(_))) => "refused",
        Input::Answered(_, Response::Transact(TxnResult::Unknown)) => "outcome unknown",
        Input::Performed(_, performed) if performed.failure.is_none() => "order done",
        Input::Performed(..) => "order failed",
        Input::Instance(_) => "instance seen",
        Input::Guard(_) => "guard",
        Input::Contact(contact) if contact.answered => "peer answered",
        Input::Contact(_) => "holder silent",
        Input::Promised(_) => "promised",
        Input::Operator(_, Command::Promise { .. }) => "asked to promise",
        Input::Operator(_, Command::Pause(true)) => "paused",
        Input::Operator(_, Command::Pause(false)) => "resumed",
        Input::Operator(..) => "operator",
    }
}

/// The kind of an effect in a few words.
pub fn effect_label(effect: &Effect) -> &'static str {
    match effect {
        Effect::Store { request: Request::Read, .. } => "read",
        Effect::Store { request: Request::Transact(_), .. } => "write",
        Effect::Postgres(_, order) => match &order.op {
            Op::Look => "look",
            Op::Initdb => "initdb",
            Op::Clone(_) => "clone",
            Op::Rewind(_) => "rewind",
            Op::SetAside => "set aside",
            Op::StartStandby => "start standby",
            Op::StartInPlace => "start in place",
            Op::Follow(_) => "follow",
            Op::CloseSources => "close sources",
            Op::Promote => "promote",
            Op::Settle => "settle",
            Op::Require(_) => "require",
            Op::Checkpoint => "checkpoint",
            Op::Stop => "stop",
            Op::Kill => "kill",
        },
        Effect::Arm { .. } => "arm",
        Effect::Reply(..) => "reply",
        Effect::Tell(_) => "tell",
        Effect::Exit => "exit",
    }
}

impl World {
    /// Gives an agent an input, and carries out what it asks for. False if it can't take any.
    pub(crate) fn hand(&mut self, host: HostId, input: Input, trail: &mut StepOutput) -> bool {
        let now = self.local(host);
        if !self.hears(host) {
            return false;
        }
        if self.setup.outside {
            trail.inputs.push((host, input));
            return true;
        }
        let Agent::Up(node) = &mut self.host(host).agent else { return false };
        let (before, kind) = (node.role().label(), input_label(&input));
        let effects = node.handle(now, input);
        trail.moves.push((before, kind, node.role().label()));
        self.execute_effects(host, effects, trail);
        trail.possible.push(Event::Wake(host));
        true
    }

    /// Whether what arrives for the agent reaches it. For an agent outside that is frozen, the kernel keeps it.
    fn hears(&self, host: HostId) -> bool {
        let one = &self.hosts[usize::from(host)];
        one.listens() || (self.setup.outside && one.awake() && !matches!(one.agent, Agent::Down))
    }

    /// An agent outside has given its node an input, and this is how the node is now.
    pub fn handled(&mut self, host: HostId, input: &Input, node: &Node, trail: &mut StepOutput) {
        let (Agent::Up(copy) | Agent::Frozen(copy)) = &mut self.host(host).agent else { return };
        trail.moves.push((copy.role().label(), input_label(input), node.role().label()));
        **copy = node.clone();
    }

    /// Carries out what a node asks for.
    pub fn execute_effects(&mut self, host: HostId, effects: Vec<Effect>, trail: &mut StepOutput) {
        let asks = effects.iter().any(|effect| matches!(effect, Effect::Store { .. }));
        trail.effects.extend(effects.iter().map(kind));
        for effect in effects {
            match effect {
                Effect::Store { id, until, request } => {
                    // An agent outside watches the time by itself.
                    if !self.setup.outside {
                        self.host(host).waiting.push((id, until));
                        trail.possible.push(Event::Expire(host, id));
                    }
                    self.send(host, Message::Ask(id, request), trail);
                }
                Effect::Postgres(id, order) => {
                    self.give_order(host, id, order, trail);
                    if matches!(self.hosts[usize::from(host)].agent, Agent::Down) {
                        return;
                    }
                }
                Effect::Arm { epoch, until } => self.send(host, Message::Arm(epoch, until), trail),
                Effect::Reply(request, Reply::Promises(given)) => self.promise(host, request, given, trail),
                Effect::Reply(_, reply) => trail.replies.push((host, reply)),
                Effect::Tell(event) => {
                    self.watch_told(host, &event);
                    self.provoke(host, &event, trail);
                    trail.told.push((host, event));
                }
                Effect::Exit => {
                    self.host(host).agent = Agent::Down;
                    self.forget(host);
                    trail.exits.push(host);
                    return;
                }
            }
        }
        if asks && self.hosts[usize::from(host)].freezes_asking {
            self.agent_freezes(host);
        }
    }

    /// An impatient operator acts upon what is told.
    fn provoke(&mut self, host: HostId, event: &primacy_core::Event, trail: &mut StepOutput) {
        let failed = matches!(event, primacy_core::Event::Failed { op: Op::Rewind(_), .. });
        if failed && std::mem::take(&mut self.host(host).impatient) {
            trail.possible.push(Event::Operate(host, Command::Reinit { consent: false }));
        }
    }

    /// An order ends the one before it. The agent may be fated to die in the middle of a rewind.
    fn give_order(&mut self, host: HostId, id: OpId, order: Operation, trail: &mut StepOutput) {
        let rewinds = match &order.op {
            Op::Rewind(from) => self.setup.host(from).is_some_and(|from| self.gives(host, from, order.epoch)),
            _ => false,
        };
        let one = self.host(host);
        let fated = one.dies_rewinding && matches!(order.op, Op::Rewind(_));
        if let Some((_, before)) = one.order.replace((id, order)) {
            self.interrupt(host, &before);
        }
        self.host(host).rewinds = rewinds;
        if fated {
            self.host(host).dies_rewinding = false;
            self.agent_dies(host);
            trail.possible.push(Event::Fault(Fault::AgentStarts(host)));
        } else {
            trail.possible.push(Event::Perform(host, id));
        }
    }

    /// What the agent alone knew is gone with it: the answers it waits for, its children, its watch.
    pub(crate) fn forget(&mut self, host: HostId) {
        let one = self.host(host);
        one.waiting.clear();
        one.asked.clear();
        if let Some((_, order)) = one.order.take() {
            self.interrupt(host, &order);
        }
        self.flights.retain(|flight| flight.host != host || matches!(flight.cargo, Message::Ask(..)));
        // Requests that are out may still be applied; but their connection is gone, and nobody hears of it.
        for flight in self.flights.iter_mut().filter(|flight| flight.host == host) {
            if let Message::Ask(op, _) = &mut flight.cargo {
                *op = NOBODY;
            }
        }
    }

    /// Starts an agent: it attaches to the guard and begins.
    pub(crate) fn start_agent(&mut self, host: HostId, trail: &mut StepOutput) {
        let mut config = Arc::clone(&self.setup.configs[usize::from(host)]);
        let starts = self.hosts[usize::from(host)].starts;
        if starts > 0 {
            Arc::make_mut(&mut config).machine = MachineId(u64::from(starts));
        }
        if self.hosts[usize::from(host)].patient {
            let config = Arc::make_mut(&mut config);
            let doubled = [config.ttl, config.drift, config.beat_every].map(|span| span.times(2));
            [config.ttl, config.drift, config.beat_every] = doubled;
        }
        if self.hosts[usize::from(host)].trusting {
            Arc::make_mut(&mut config).acks = 0;
        }
        if self.hosts[usize::from(host)].paused {
            Arc::make_mut(&mut config).paused = true;
        }
        self.count_from_now(host);
        let one = self.host(host);
        one.closed = config.acks > 0 || one.postgres.was_sync_primary();
        one.boot.0 += 1;
        one.agent =
            Agent::Up(Box::new(Node::new(config, one.boot, one.saved.clone()).with_peer_queries(true)));
        let guard = one.guard.status();
        self.hand(host, Input::Guard(guard), trail);
        self.tell_pause(host, trail);
    }

    pub(crate) fn deliver(&mut self, id: MessageId, trail: &mut StepOutput) -> bool {
        let Some(at) = self.flights.iter().position(|flight| flight.id == id) else { return false };
        let host = self.flights[at].host;
        let listens = self.hears(host);
        let (link, ready) = match self.flights[at].cargo {
            Message::Ask(..) => (Some((Site::Host(host), Site::Store)), self.store.up),
            Message::Answer(..) | Message::News(_) | Message::Pause(_) => {
                (Some((Site::Store, Site::Host(host))), listens)
            }
            Message::Plea { by, .. } => (Some((Site::Host(by), Site::Host(host))), listens),
            // Its way was looked at when it set out.
            Message::Promise(_) | Message::Done(..) | Message::Guard(_) => (None, listens),
            Message::Arm(..) => (None, true),
        };
        if link.is_some_and(|link| self.cuts.contains(&link)) {
            self.flights.remove(at);
            return true;
        }
        if !ready {
            return false;
        }
        let flight = self.flights.remove(at);
        match flight.cargo {
            Message::Ask(op, request) => {
                self.answer(host, op, &request, trail);
                let answer = |other: &&mut Envelope| {
                    other.host == host && matches!(other.cargo, Message::Answer(id, _) if id == op)
                };
                let answer = self.flights.iter_mut().find(answer);
                answer.into_iter().for_each(|answer| answer.stalled = flight.stalled);
            }
            Message::Answer(op, response) => {
                self.hear_of_the_lease(host);
                self.host(host).waiting.retain(|(id, _)| *id != op);
                return self.hand(host, Input::Answered(op, response), trail);
            }
            Message::News(news) => {
                if matches!(&news, WatchEvent::Changed(_, records) if records.iter().any(keeps_a_lease)) {
                    self.hear_of_the_lease(host);
                }
                return self.hand(host, Input::News(news), trail);
            }
            Message::Done(op, performed) => return self.hand(host, Input::Performed(op, performed), trail),
            Message::Guard(guard) => return self.hand(host, Input::Guard(guard), trail),
            Message::Arm(epoch, until) => self.arm(host, epoch, until, trail),
            Message::Plea { by, asked, command } => {
                let Command::Promise { epoch, .. } = command else { return false };
                // Those of operators have small numbers.
                let request = RequestId(1_000 + u64::from(id));
                let member = self.setup.name(host).clone();
                self.host(host).asked.push((request, by, FailsafeGrant { member, epoch, asked }));
                return self.hand(host, Input::Operator(request, command), trail);
            }
            Message::Promise(promise) => return self.hand(host, Input::Promised(promise), trail),
            Message::Pause(paused) => {
                self.host(host).paused = paused;
                self.count_from_now(host);
                return self.hand(host, Input::Operator(SETTINGS, Command::Pause(paused)), trail);
            }
        }
        true
    }

    /// An agent asks others for the promises that its node needs. Nobody waits any more for what it asked before.
    pub(crate) fn plead(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        let asked = self.local(host);
        let plea = self.hosts[usize::from(host)].running().and_then(|node| node.failsafe_request(asked));
        let Some(FailsafeRequest { epoch, nonce, ttl, end, members }) = plea else { return false };
        self.flights.retain(|flight| match flight.cargo {
            Message::Plea { by, .. } => by != host,
            Message::Promise(_) => flight.host != host,
            _ => true,
        });
        let members: Vec<_> = members.iter().filter_map(|name| self.setup.host(name)).collect();
        for member in members {
            let command = Command::Promise { epoch, nonce, ttl, end };
            self.send(member, Message::Plea { by: host, asked, command }, trail);
        }
        true
    }

    /// A member answers whoever asked for a promise.
    fn promise(&mut self, host: HostId, request: RequestId, given: bool, trail: &mut StepOutput) {
        let asked = &mut self.host(host).asked;
        let Some(at) = asked.iter().position(|(id, ..)| *id == request) else { return };
        let (_, by, promise) = asked.remove(at);
        if given {
            self.hear_of_the_lease(host);
        }
        if given && self.passes(Site::Host(host), Site::Host(by)) {
            self.send(by, Message::Promise(promise), trail);
        }
    }

    /// From here on it may take a lease for alive that lapsed long ago: what was held up by the network tells no time.
    fn hear_of_the_lease(&mut self, host: HostId) {
        if !self.setup.instant {
            self.host(host).heard_of_lease = self.now;
        }
    }

    /// Lost by the network. What stays on the host is never lost.
    pub(crate) fn lose(&mut self, id: MessageId) -> bool {
        let before = self.flights.len();
        self.flights.retain(|flight| {
            flight.id != id || matches!(flight.cargo, Message::Done(..) | Message::Arm(..) | Message::Guard(_))
        });
        self.flights.len() < before
    }

    /// A request that would be answered at once isn't.
    pub(crate) fn stall(&mut self, id: MessageId) -> bool {
        let fresh = |flight: &&mut Envelope| flight.id == id && matches!(flight.cargo, Message::Ask(..));
        let ask = self.flights.iter_mut().find(fresh);
        ask.is_some_and(|ask| !std::mem::replace(&mut ask.stalled, true))
    }

    /// What this would be if the store took it, of the things that matter where commits wait for standbys.
    fn kind_of_write(&self, request: &Request) -> Option<&'static str> {
        let (Request::Transact(txn), view) = (request, &self.store.view) else { return None };
        let (reign, rule) = (view.reign.as_ref()?, view.rule.as_ref().filter(|rule| rule.quorum.acks > 0)?);
        // No clock is so fast that it has lapsed by then.
        let lasts = || reign.released.is_none() && self.now < self.record.beaten + reign.ttl.0 / 10 * 9;
        txn.put.iter().find_map(|record| match record {
            Record::Reign(next) if next.holder != reign.holder && lasts() && !self.has_non_expiring_lease() => {
                Some("fast takeover")
            }
            Record::Pledge(pledge)
                if !pledge.held && view.pledges.get(&pledge.member).is_some_and(|was| was.held) =>
            {
                Some("pledge withdrawn")
            }
            Record::Rule(next) if next.epoch == rule.epoch && next.quorum != rule.quorum => {
                Some("rule changed")
            }
            _ => None,
        })
    }

    /// The store takes a request, and its answer sets out.
    fn answer(&mut self, host: HostId, op: OpId, request: &Request, trail: &mut StepOutput) {
        let (before, beaten) = (self.store.view.reign.clone(), self.record.beaten);
        let unelected = self.lacks_pledges(host, request);
        let kind = self.kind_of_write(request);
        let (response, written) = self.store.answer(request);
        trail.written.extend(kind.filter(|_| written.is_some()));
        if unelected && written.is_some() && !self.record.loss_is_excused() {
            self.record.wrong = Some((host, DataViolation::Unelected));
        }
        if !self.setup.instant
            && written.as_ref().is_some_and(|(_, records)| records.iter().any(keeps_a_lease))
        {
            self.record.beaten = self.now;
        }
        let given = |record: &Record| matches!(record, Record::Reign(reign) if reign.released.is_none());
        if written.as_ref().is_some_and(|(_, records)| records.iter().any(given)) {
            self.watch_early(before.as_deref(), beaten);
            self.watch_vouched(before.as_deref(), host);
            self.watch_reign();
        }
        if let Some((_, records)) = &written {
            self.watch_admission(records);
        }
        if op != NOBODY && self.passes(Site::Store, Site::Host(host)) {
            self.send(host, Message::Answer(op, response), trail);
        }
        if let Some((revision, records)) = written {
            self.spread(revision, &records, trail);
        }
    }

    /// News of a write sets out to every watch.
    pub(crate) fn spread(&mut self, revision: Revision, records: &[Record], trail: &mut StepOutput) {
        for host in 0..self.hosts.len() as HostId {
            let runs = !matches!(self.hosts[usize::from(host)].agent, Agent::Down);
            if runs && self.passes(Site::Store, Site::Host(host)) {
                let news = WatchEvent::Changed(revision, records.to_vec());
                self.send(host, Message::News(news), trail);
            }
        }
    }

    /// The agent gives up waiting; the request may still arrive.
    pub(crate) fn expire(&mut self, host: HostId, op: OpId, trail: &mut StepOutput) -> bool {
        let one = self.host(host);
        let Some(at) = one.waiting.iter().position(|(id, _)| *id == op) else { return false };
        if !one.listens() {
            return false;
        }
        let (_, until) = one.waiting[at];
        if self.local(host) < until {
            return false;
        }
        self.host(host).waiting.remove(at);
        let reads = self.flights.iter().any(|flight| {
            flight.host == host && matches!(&flight.cargo, Message::Ask(id, Request::Read) if *id == op)
        });
        // A node tells its requests apart by their numbers; the kind of the empty answer doesn't matter to it.
        let response = if reads { Response::Read(None) } else { Response::Transact(TxnResult::Unknown) };
        self.hand(host, Input::Answered(op, response), trail)
    }

    /// The guard takes a fence: it only moves forward, and only for the reign it is armed for. A dead one is started.
    pub(crate) fn arm(&mut self, host: HostId, epoch: Epoch, until: Time, trail: &mut StepOutput) {
        let one = self.host(host);
        if !one.awake() {
            return;
        }
        let armed = match one.guard {
            SimGuard::Armed { epoch: known, until: fence } if known == epoch && fence < NEVER => {
                fence.max(until)
            }
            SimGuard::Armed { epoch: known, .. } if known > epoch => return,
            SimGuard::Dead | SimGuard::Idle | SimGuard::Armed { .. } => until,
        };
        one.guard = SimGuard::Armed { epoch, until: armed };
        trail.possible.push(Event::GuardFires(host));
        self.tell_guard(host, trail);
    }

    /// The agent hears how the guard stands.
    pub(crate) fn tell_guard(&mut self, host: HostId, trail: &mut StepOutput) {
        let guard = self.hosts[usize::from(host)].guard.status();
        self.send(host, Message::Guard(guard), trail);
    }

    /// The guard's deadline has come: it kills every process of the instance.
    pub(crate) fn guard_fires(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        let now = self.local(host);
        let one = self.host(host);
        let due = matches!(one.guard, SimGuard::Armed { until, .. } if now >= until);
        if !due || !one.awake() {
            return false;
        }
        one.guard = SimGuard::Idle;
        one.postgres.kill();
        self.tell_guard(host, trail);
        self.look(host, trail);
        true
    }
}

fn keeps_a_lease(record: &Record) -> bool {
    matches!(record, Record::Reign(_) | Record::Beat(_))
}
