//! Runs a host's local steps to completion after each event, for models in which they take no time.
//!
//! Local steps happen in request order, as on a real host: an operation, its result, the guard's status, and
//! a probe if the instance has changed. Watch events also arrive at once. An agent that cannot accept them,
//! or whose watch is broken, loses them and is notified later that it missed some. So watch events are either
//! immediate or maximally late.
//!
//! With `Bounds::prompt`, a store response arrives in the same step as its request, unless the request has
//! stalled. A request stalls as one of the model's faults, or because it cannot be processed: the store is
//! down, or the sender is frozen or dead. A stalled request may be applied and answered at any time, or time
//! out and be applied later or never.

use super::event::{HostId, MessageId};
use super::host::{Agent, Message, UNAWAITED};
use super::output::StepOutput;
use super::state::World;
use primacy_core::OpId;
use primacy_core::instance::{Instance, Op};
use primacy_core::store::{Request, WatchEvent};

/// More local steps than this after one event mean that a host is in an endless loop.
const STEPS_MAX: usize = 1_000;

impl World {
    /// Performs all steps that take no time.
    pub(crate) fn settle(&mut self, output: &mut StepOutput) {
        let settled = (0..STEPS_MAX).any(|_| !self.settle_one(output));
        assert!(settled, "a host's local steps do not terminate");
        self.drop_unawaited();
        self.stall_undeliverable();
    }

    /// Marks the requests and responses that cannot be delivered at once as stalled.
    fn stall_undeliverable(&mut self) {
        for at in 0..self.flights.len() {
            let envelope = &self.flights[at];
            let waits = match envelope.message {
                Message::Ask(op, _) => {
                    op == UNAWAITED || !self.store.up || !self.hosts[usize::from(envelope.host)].listens()
                }
                Message::Answer(..) => true,
                Message::FailsafeRequest { .. } => !self.hosts[usize::from(envelope.host)].listens(),
                Message::News(_)
                | Message::Done(..)
                | Message::Arm(..)
                | Message::Guard(_)
                | Message::Grant(_)
                | Message::Pause(_) => false,
            };
            self.flights[at].stalled |= waits && self.setup.bounds.prompt;
        }
    }

    fn settle_one(&mut self, output: &mut StepOutput) -> bool {
        if let Some(at) = (0..self.flights.len()).find(|at| self.is_due(*at)) {
            self.settle_message(at, output);
            return true;
        }
        let hosts = 0..self.hosts.len() as HostId;
        hosts.into_iter().any(|host| {
            self.settle_operation(host, output)
                || (!self.setup.bounds.replicate && self.replicate(host, output))
                || self.settle_probe(host, output)
                || self.fail_lost_request(host, output)
                || self.forget_lost_store_request(host, output)
                || self.time_out_overdue_request(host, output)
                || self.reroute(host, output)
                || self.confirm_cluster_mode(host, output)
        })
    }

    /// Whether the message at this index is delivered or dropped at once.
    fn is_due(&self, at: usize) -> bool {
        let (envelope, bounds) = (&self.flights[at], &self.setup.bounds);
        let machine = &self.hosts[usize::from(envelope.host)];
        match &envelope.message {
            Message::Answer(..) => bounds.prompt && !envelope.stalled && machine.listens(),
            // Failsafe grants arrive at once. Delaying a grant has the same effect as delaying its request,
            // so the model delays only requests.
            Message::Grant(_) => bounds.prompt && machine.listens(),
            Message::Ask(..) | Message::FailsafeRequest { .. } => false,
            Message::Arm(..) | Message::News(WatchEvent::Changed(..)) => true,
            Message::News(WatchEvent::Interrupted) => {
                machine.listens() && !envelope.stalled && (bounds.prompt || !bounds.watch_breaks)
            }
            Message::Done(..) | Message::Guard(_) | Message::Pause(_) => {
                machine.listens() || matches!(machine.agent, Agent::Down)
            }
        }
    }

    fn settle_message(&mut self, at: usize, output: &mut StepOutput) {
        let (id, host) = (self.flights[at].id, self.flights[at].host);
        let machine = &self.hosts[usize::from(host)];
        let missed = self.flights.iter().any(|envelope| {
            envelope.host == host && matches!(envelope.message, Message::News(WatchEvent::Interrupted))
        });
        match &self.flights[at].message {
            Message::News(WatchEvent::Changed(..)) if missed => drop(self.flights.remove(at)),
            Message::News(WatchEvent::Changed(..)) if !machine.listens() && machine.node().is_some() => {
                self.flights[at].message = Message::News(WatchEvent::Interrupted);
            }
            Message::Done(..) | Message::Guard(_) | Message::News(_) | Message::Pause(_)
                if !machine.listens() =>
            {
                self.flights.remove(at);
            }
            Message::Arm(..) if !machine.awake() => drop(self.flights.remove(at)),
            _ => drop(self.deliver(id, output)),
        }
    }

    fn settle_operation(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let bounds = &self.setup.bounds;
        let slow = |op: &Op| bounds.slow_orders || bounds.slow_stops && matches!(op, Op::Stop | Op::Kill);
        let operation =
            self.hosts[usize::from(host)].order.as_ref().filter(|(_, operation)| !slow(&operation.op));
        operation.map(|(op, _)| *op).is_some_and(|op| self.perform(host, op, output))
    }

    /// Probes the instance if its state differs from the node's last observation.
    fn settle_probe(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = &self.hosts[usize::from(host)];
        let Some(node) = machine.running().filter(|_| !machine.postgres.is_suspended()) else { return false };
        let (known, observed) = (node.instance(), self.instance(host));
        // A node sees a half-rewound data directory as incomplete, whatever it contains.
        let torn = *known == Instance::Incomplete && machine.saved.rewinding;
        if machine.order.is_some()
            || *known == observed
            || torn && matches!(observed, Instance::Stopped { .. })
        {
            return false;
        }
        self.probe(host, output)
    }

    /// Removes messages that can no longer have an effect: timed-out responses and reads, and timed-out
    /// transactions whose comparisons can never hold again, because revisions only grow. Of identical
    /// transactions at most one can commit, so one is kept. Beyond `Bounds::zombies`, the oldest are dropped.
    fn drop_unawaited(&mut self) {
        let awaited = |world: &World, host: HostId, op: OpId| {
            world.hosts[usize::from(host)].waiting.iter().any(|(id, _)| *id == op)
        };
        let mut zombies = Vec::new();
        let mut gone: Vec<MessageId> = Vec::new();
        for envelope in &self.flights {
            match &envelope.message {
                Message::Answer(op, _) if !awaited(self, envelope.host, *op) => gone.push(envelope.id),
                Message::Ask(op, Request::Read) if !awaited(self, envelope.host, *op) => {
                    gone.push(envelope.id)
                }
                Message::Ask(op, Request::Transact(txn)) if !awaited(self, envelope.host, *op) => {
                    let alive = txn.compare.iter().all(|(key, at)| self.store.view.revision(key) == *at);
                    if !alive || zombies.iter().any(|(_, _, other)| *other == txn) {
                        gone.push(envelope.id);
                    } else {
                        zombies.push((envelope.id, envelope.host, txn));
                    }
                }
                _ => {}
            }
        }
        let over = zombies.len().saturating_sub(usize::from(self.setup.bounds.zombies));
        gone.extend(zombies.iter().take(over).map(|(id, _, _)| *id));
        let kept: Vec<MessageId> = zombies.iter().skip(over).map(|(id, _, _)| *id).collect();
        self.flights.retain(|envelope| !gone.contains(&envelope.id));
        for envelope in self.flights.iter_mut().filter(|envelope| kept.contains(&envelope.id)) {
            if let Message::Ask(op, _) = &mut envelope.message {
                *op = UNAWAITED;
            }
        }
    }
}
