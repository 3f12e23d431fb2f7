//! Implements the driver's I/O traits on the simulated world.

use super::process::Inbox;
use super::task::AgentTask;
use crate::run::Run;
use crate::world::agent::is_explanation;
use primacy_core::inquiry::{Answer, Inquiry};
use primacy_core::instance::{Observation, Operation, OperationResult};
use primacy_core::output::Reply;
use primacy_core::store::{Request, Response, WatchEvent};
use primacy_core::{Command, Epoch, Event, Guard, Input, Node, OpId, Output, RequestId, Time};
use primacy_driver::{ARM_TIMEOUT, Clock, ExternalIo, OPERATION_GRACE, Postgres, Store};
use std::future::Future;
use std::sync::Arc;

/// Calls a closure on drop, so that cleanup also runs when a future is cancelled.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

impl Clock for AgentTask {
    fn now(&self) -> Time {
        self.harness.local(self.host)
    }

    fn sleep_until(&self, time: Time) -> impl Future<Output = ()> {
        self.harness.sleep_until(self.host, time)
    }
}

impl Store for AgentTask {
    /// Sends a store request and waits for the response. There is no timeout here, so that the driver's own
    /// timeout is tested. A cancelled request stays in flight and may still be applied.
    async fn ask(&self, request: Request, until: Time) -> Response {
        let id = self.harness.next_op();
        self.process.inbox.borrow_mut().answers.insert(id, None);
        self.process.contract.borrow_mut().wait(id, until);
        let _forget = OnDrop(|| {
            self.process.inbox.borrow_mut().answers.remove(&id);
            self.process.contract.borrow_mut().end(id);
        });
        self.harness.execute_effect(self.host, Output::Store { id, until, request });
        let response = self.when(|inbox| inbox.answers.get_mut(&id)?.take()).await;
        self.check_in_time(until);
        response
    }

    fn news(&self) -> impl Future<Output = WatchEvent> {
        self.when(|inbox| inbox.watch_events.pop_front())
    }
}

impl Postgres for AgentTask {
    async fn perform(&self, operation: Operation) -> OperationResult {
        self.check_no_running_operation(&operation);
        let id = self.harness.next_op();
        self.process.contract.borrow_mut().count_operation();
        self.process.contract.borrow_mut().wait(id, operation.until + OPERATION_GRACE);
        let _cancel = OnDrop(|| self.cancel(id));
        self.harness.execute_effect(self.host, Output::Postgres(id, operation));
        let (_, result) = self.when(|inbox| inbox.done.take_if(|(done, _)| *done == id)).await;
        self.may_hang().await;
        OperationResult { found: self.harness.with_run(|run| run.world.observe(self.host)), ..result }
    }

    /// A probe takes 1 to 20 ms, so its result may be slightly stale. Only the newest result is returned.
    async fn report(&self) -> Observation {
        let operations = self.process.contract.borrow().operations();
        self.process.inbox.borrow_mut().probing = true;
        let _probe_ended = OnDrop(|| {
            let mut inbox = self.process.inbox.borrow_mut();
            (inbox.probing, inbox.observation) = (false, None);
        });
        self.when(|inbox| inbox.observation.is_some().then_some(())).await;
        self.harness.sleep_between(1_000, 20_000).await;
        let observation = self.when(|inbox| inbox.observation.take()).await;
        self.check_fresh_probe(operations);
        observation
    }

    fn examine(&self, inquiry: Inquiry) -> impl Future<Output = Answer> {
        self.ask_peer(inquiry)
    }

    async fn arm(&self, epoch: Epoch, until: Time) -> Guard {
        let id = self.harness.next_op();
        self.process.contract.borrow_mut().wait(id, self.harness.local(self.host) + ARM_TIMEOUT);
        self.process.inbox.borrow_mut().arming = Some((epoch, until));
        let _end = OnDrop(|| {
            let Inbox { arming, acknowledged, .. } = &mut *self.process.inbox.borrow_mut();
            (*arming, *acknowledged) = (None, None);
            self.process.contract.borrow_mut().end(id);
        });
        self.process.inbox.borrow_mut().is_arm_sent = false;
        self.may_hang().await;
        self.process.inbox.borrow_mut().is_arm_sent = true;
        self.harness.execute_effect(self.host, Output::Arm { epoch, until });
        self.when(|inbox| inbox.acknowledged.take()).await
    }

    /// A pause of the host makes a request time out although the guard works. The agent recognizes that by the guard's process state.
    fn busy_guard(&self) -> Option<Guard> {
        let guard = self.harness.with_run(|run| run.world.hosts[usize::from(self.host)].guard.status());
        if !self.process.inbox.borrow().is_arm_sent || !matches!(guard, Guard::Armed { .. }) {
            return None;
        }
        self.process.contract.borrow_mut().record_guard_status(guard);
        Some(guard)
    }

    async fn suspend(&self, epoch: Epoch, until: Time) -> Guard {
        self.harness.change_world(|world, output| world.request_suspension(self.host, epoch, until, output));
        let guard = self.harness.with_run(|run| run.world.hosts[usize::from(self.host)].guard.status());
        self.process.contract.borrow_mut().record_guard_status(guard);
        guard
    }

    async fn suspend_early(&self, is_suspended: bool) {
        self.harness.change_world(|world, output| world.suspend_early(self.host, is_suspended, output));
    }

    fn guard(&self) -> impl Future<Output = Guard> {
        self.when(|inbox| inbox.guard.pop_front())
    }
}

impl ExternalIo for AgentTask {
    fn tell(&self, _: Time, event: &Event) {
        if is_explanation(event) {
            self.harness.with_run(|run| run.check_explanation(self.host, event.name()));
            self.harness.change_world(|world, output| world.record_explanation(self.host, event, output));
        } else {
            self.harness.execute_effect(self.host, Output::Event(event.clone()));
        }
    }

    /// The run finds the inquiry in its clone of the node.
    async fn ask_peer(&self, inquiry: Inquiry) -> Answer {
        let id = inquiry.id;
        let wait = self.harness.next_op();
        self.process.inbox.borrow_mut().inquiries.insert(id, None);
        self.process.contract.borrow_mut().wait(wait, inquiry.asked + inquiry.timeout.times(2));
        let _forget = OnDrop(|| {
            self.process.inbox.borrow_mut().inquiries.remove(&id);
            self.process.contract.borrow_mut().end(wait);
        });
        self.when(|inbox| inbox.inquiries.get_mut(&id)?.take()).await
    }

    fn drain_poolers(&self, inquiry: Inquiry) -> impl Future<Output = Answer> {
        self.ask_peer(inquiry)
    }

    fn stepped(&self, now: Time, input: &Input, node: &Node) {
        match input {
            Input::Configure(..) => return self.reconfigured(now, node),
            Input::Wake
            | Input::Watch(_)
            | Input::Response(..)
            | Input::Performed(..)
            | Input::Instance(_)
            | Input::Guard(_)
            | Input::Command(..) => self.check_input(now, input, node),
            _ => self.process.contract.borrow_mut().record_deadline(now, node),
        }
        self.harness.change_world(|world, output| world.handled(self.host, input, node, output));
    }

    fn reply(&self, request: RequestId, reply: Reply) {
        self.harness.execute_effect(self.host, Output::Reply(request, reply));
    }

    fn next_command(&self) -> impl Future<Output = (RequestId, Command)> {
        self.when(|inbox| inbox.commands.pop_front())
    }

    fn next_input(&self) -> impl Future<Output = Input> {
        self.when(|inbox| {
            let config = inbox.config.take().inspect(|config| inbox.config_in_use = Some(Arc::clone(config)));
            config.map(Input::Configure).or_else(|| inbox.messages.pop_front())
        })
    }
}

impl AgentTask {
    fn reconfigured(&self, now: Time, node: &Node) {
        self.process.contract.borrow_mut().record_deadline(now, node);
        let wanted = self.process.inbox.borrow_mut().config_in_use.take();
        let wanted = wanted.expect("the driver applies only a configuration that it has read");
        self.harness.change_run(|run| run.reconfigured(self.host, node, &wanted, now, self.harness.now()));
    }

    /// Sometimes blocks until the fault phase ends, to test the driver's timeouts. It also returns when
    /// PostgreSQL hangs, because the real agent detects that and aborts the call.
    async fn may_hang(&self) {
        if self.harness.with_run(|run| run.schedule.hangs()) {
            let host = usize::from(self.host);
            let waits = |run: &Run| !run.schedule.calm && !run.world.hosts[host].postgres.hangs();
            while self.harness.with_run(|run| waits(run)) {
                self.harness.sleep_between(1_000_000, 1_000_000).await;
            }
        }
    }

    fn cancel(&self, id: OpId) {
        self.process.contract.borrow_mut().end(id);
        let host = usize::from(self.host);
        self.harness
            .with_run(|run| drop(run.world.hosts[host].order.take_if(|(operation, _)| *operation == id)));
    }
}
