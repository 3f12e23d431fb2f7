//! The driver's pending futures, and the fixed order in which they are polled.

use crate::ports::{ARM_TIMEOUT, Clock, ExternalIo, OPERATION_GRACE, Postgres, Store};
use crate::timeout::with_deadline;
use primacy_core::inquiry::{Answer, Inquiry, Question};
use primacy_core::instance::{Failure, Observation, Operation, OperationResult};
use primacy_core::store::{Request, Response, TxnResult, WatchEvent};
use primacy_core::{Command, Epoch, Guard, Input, Node, OpId, RequestId, Time};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};

type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

pub(crate) struct Tasks<'a, C, S, P, O> {
    clock: &'a C,
    store: &'a S,
    postgres: &'a P,
    io: &'a O,
    other_input: Pending<'a, Input>,
    guard: Pending<'a, Guard>,
    arming: Option<Pending<'a, Guard>>,
    /// The kill deadline to send once the guard has acknowledged the previous one. A newer one replaces it.
    next_kill_deadline: Option<KillDeadline>,
    /// The requests to begin or end an early suspension. They are sent in order.
    early_suspensions: VecDeque<Pending<'a, ()>>,
    store_requests: Vec<Pending<'a, (OpId, Response)>>,
    operation: Option<Pending<'a, (OpId, OperationResult)>>,
    wake: Option<(Time, Pending<'a, ()>)>,
    report: Option<Pending<'a, Observation>>,
    watch_event: Pending<'a, WatchEvent>,
    command: Pending<'a, (RequestId, Command)>,
    inquiries: Vec<(OpId, Pending<'a, Answer>)>,
}

struct KillDeadline {
    epoch: Epoch,
    until: Time,
    /// PostgreSQL stays suspended until the deadline.
    is_suspension: bool,
    /// The guard counts as lost if it has not acknowledged by this time.
    ack_deadline: Time,
}

impl<'a, C: Clock, S: Store, P: Postgres, O: ExternalIo> Tasks<'a, C, S, P, O> {
    pub(crate) fn new(clock: &'a C, store: &'a S, postgres: &'a P, io: &'a O) -> Self {
        Tasks {
            clock,
            store,
            postgres,
            io,
            other_input: Box::pin(io.next_input()),
            guard: Box::pin(postgres.guard()),
            arming: None,
            next_kill_deadline: None,
            early_suspensions: VecDeque::new(),
            store_requests: Vec::new(),
            operation: None,
            wake: None,
            report: None,
            watch_event: Box::pin(store.news()),
            command: Box::pin(io.next_command()),
            inquiries: Vec::new(),
        }
    }

    /// Sets the time of the next [`Input::Wake`]; `None` cancels it.
    pub(crate) fn wake_at(&mut self, time: Option<Time>) {
        if self.wake.as_ref().map(|(current, _)| *current) != time {
            let clock = self.clock;
            let wait = move |time| async move {
                clock.sleep_until(time).await;
                clock.catch_up(time).await;
            };
            self.wake = time.map(|time| (time, Box::pin(wait(time)) as Pending<'a, ()>));
        }
    }

    pub(crate) fn send_request(&mut self, id: OpId, until: Time, request: Request) {
        let unknown = match &request {
            Request::Read => Response::Read(None),
            Request::Transact(_) => Response::Transact(TxnResult::Unknown),
        };
        let clock = self.clock;
        let store = self.store;
        self.store_requests.push(Box::pin(async move {
            let answer = with_deadline(clock, until, store.ask(request, until)).await;
            (id, answer.unwrap_or(unknown))
        }));
    }

    pub(crate) fn start_operation(&mut self, id: OpId, operation: Operation) {
        self.report = None;
        let clock = self.clock;
        let postgres = self.postgres;
        let until = operation.until + OPERATION_GRACE;
        // Drop the previous operation first, so that the two never overlap.
        self.operation = None;
        self.operation = Some(Box::pin(async move {
            let result = with_deadline(clock, until, postgres.perform(operation)).await;
            (id, result.unwrap_or_else(timed_out))
        }));
    }

    pub(crate) fn ask(&mut self, inquiry: Inquiry) {
        let id = inquiry.id;
        let answer: Pending<'a, Answer> = match &inquiry.question {
            Question::Drain { .. } => Box::pin(self.io.drain_poolers(inquiry)),
            question if question.peer().is_some() => Box::pin(self.io.ask_peer(inquiry)),
            _ => Box::pin(self.postgres.examine(inquiry)),
        };
        self.inquiries.push((id, answer));
    }

    /// Drops the work for inquiries that have expired, or that the node no longer needs.
    pub(crate) fn cancel_closed_inquiries(&mut self, node: &Node) {
        self.inquiries.retain(|(id, _)| node.inquiries().any(|open| open.id == *id));
    }

    pub(crate) fn arm(&mut self, epoch: Epoch, until: Time) {
        self.send_kill_deadline(epoch, until, false);
    }

    pub(crate) fn suspend(&mut self, epoch: Epoch, until: Time) {
        self.send_kill_deadline(epoch, until, true);
    }

    pub(crate) fn suspend_early(&mut self, is_suspended: bool) {
        let postgres = self.postgres;
        self.early_suspensions.push_back(Box::pin(async move { postgres.suspend_early(is_suspended).await }));
    }

    fn send_kill_deadline(&mut self, epoch: Epoch, until: Time, is_suspension: bool) {
        let ack_deadline = self.clock.now() + ARM_TIMEOUT;
        self.next_kill_deadline = Some(KillDeadline { epoch, until, is_suspension, ack_deadline });
        self.begin_arming();
    }

    fn begin_arming(&mut self) {
        if self.arming.is_some() {
            return;
        }
        let Some(KillDeadline { epoch, until, is_suspension, ack_deadline }) = self.next_kill_deadline.take()
        else {
            return;
        };
        let clock = self.clock;
        let postgres = self.postgres;
        self.arming = Some(Box::pin(async move {
            let answer = if is_suspension {
                with_deadline(clock, ack_deadline, postgres.suspend(epoch, until)).await
            } else {
                with_deadline(clock, ack_deadline, postgres.arm(epoch, until)).await
            };
            answer.or_else(|| postgres.busy_guard()).unwrap_or(Guard::Lost)
        }));
    }

    /// Waits for the next input. A configuration change is returned first: the agent
    /// has already switched to the new settings, and no operation may be polled until the node has them too.
    pub(crate) async fn next(&mut self) -> Input {
        poll_fn(|cx| {
            while self.early_suspensions.front_mut().is_some_and(|sent| sent.as_mut().poll(cx).is_ready()) {
                self.early_suspensions.pop_front();
            }
            if let Poll::Ready(input) = self.other_input.as_mut().poll(cx) {
                self.other_input = Box::pin(self.io.next_input());
                return Poll::Ready(input);
            }
            if let Poll::Ready(input) = self.poll_input(cx) {
                return Poll::Ready(input);
            }
            self.poll_inquiries(cx)
        })
        .await
    }

    fn poll_input(&mut self, cx: &mut Context<'_>) -> Poll<Input> {
        if let Poll::Ready(guard) = self.poll_guard(cx) {
            return Poll::Ready(Input::Guard(guard));
        }
        if let Poll::Ready((id, response)) = self.poll_store_requests(cx) {
            return Poll::Ready(Input::Response(id, response));
        }
        if let Poll::Ready((id, result)) = poll_slot(&mut self.operation, cx) {
            return Poll::Ready(Input::Performed(id, result));
        }
        if let Some((_, wake)) = &mut self.wake
            && wake.as_mut().poll(cx).is_ready()
        {
            self.wake = None;
            return Poll::Ready(Input::Wake);
        }
        if let Poll::Ready(observation) = self.poll_report(cx) {
            return Poll::Ready(Input::Instance(observation));
        }
        if let Poll::Ready(event) = self.watch_event.as_mut().poll(cx) {
            self.watch_event = Box::pin(self.store.news());
            return Poll::Ready(Input::Watch(event));
        }
        if let Poll::Ready((request, command)) = self.command.as_mut().poll(cx) {
            self.command = Box::pin(self.io.next_command());
            return Poll::Ready(Input::Command(request, command));
        }
        Poll::Pending
    }

    fn poll_inquiries(&mut self, cx: &mut Context<'_>) -> Poll<Input> {
        for index in 0..self.inquiries.len() {
            if let Poll::Ready(answer) = self.inquiries[index].1.as_mut().poll(cx) {
                return Poll::Ready(Input::Answer(self.inquiries.remove(index).0, answer));
            }
        }
        Poll::Pending
    }

    fn poll_guard(&mut self, cx: &mut Context<'_>) -> Poll<Guard> {
        if let Poll::Ready(guard) = self.guard.as_mut().poll(cx) {
            self.guard = Box::pin(self.postgres.guard());
            return Poll::Ready(guard);
        }
        if let Poll::Ready(guard) = poll_slot(&mut self.arming, cx) {
            self.begin_arming();
            return Poll::Ready(guard);
        }
        Poll::Pending
    }

    fn poll_store_requests(&mut self, cx: &mut Context<'_>) -> Poll<(OpId, Response)> {
        for index in 0..self.store_requests.len() {
            if let Poll::Ready(answered) = self.store_requests[index].as_mut().poll(cx) {
                drop(self.store_requests.remove(index));
                return Poll::Ready(answered);
            }
        }
        Poll::Pending
    }

    fn poll_report(&mut self, cx: &mut Context<'_>) -> Poll<Observation> {
        if self.operation.is_some() {
            return Poll::Pending;
        }
        let postgres = self.postgres;
        self.report.get_or_insert_with(|| Box::pin(postgres.report()));
        poll_slot(&mut self.report, cx)
    }
}

/// Polls the future in `slot`, if any, and empties the slot when it completes.
fn poll_slot<T>(slot: &mut Option<Pending<'_, T>>, cx: &mut Context<'_>) -> Poll<T> {
    let Some(pending) = slot else { return Poll::Pending };
    let polled = pending.as_mut().poll(cx);
    if polled.is_ready() {
        *slot = None;
    }
    polled
}

fn timed_out() -> OperationResult {
    OperationResult { failure: Some(Failure::TimedOut), found: Observation::NOTHING, recovered_to: None }
}
