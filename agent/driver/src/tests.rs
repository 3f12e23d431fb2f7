//! Tests the driver against fakes. The tests poll it manually, so nothing happens between two polls.

use crate::{ARM_TIMEOUT, Clock, Exit, ExternalIo, OPERATION_GRACE, Postgres, Store, run};
use primacy_core::inquiry::{Answer, Inquiry};
use primacy_core::instance::{
    Failure, Instance, Observation, Op, Operation, OperationResult, PersistentState,
};
use primacy_core::output::Reply;
use primacy_core::store::{Request, Response, View, WatchEvent};
use primacy_core::{
    Command, Config, Epoch, Event, Guard, Incarnation, Input, Node, OpId, RequestId, Role, Span, Time,
};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

#[derive(Default)]
struct World {
    now: Cell<Time>,
    answer: RefCell<Option<Response>>,
    requests: Cell<usize>,
    guard: RefCell<VecDeque<Guard>>,
    instances: RefCell<VecDeque<Observation>>,
    operations: RefCell<Vec<String>>,
    performed: RefCell<Option<OperationResult>>,
    command: RefCell<Option<(RequestId, Command)>>,
    inputs: RefCell<Vec<Input>>,
    config: RefCell<Option<Arc<Config>>>,
    /// For each configuration change, the node's new `ttl` and the number of inputs recorded before it.
    reconfigured: RefCell<Vec<(Span, usize)>>,
}

/// Resolves once `take` returns a value. It registers no waker, because the tests poll again.
fn when<T>(take: impl FnMut() -> Option<T>) -> impl Future<Output = T> {
    let mut take = take;
    poll_fn(move |_| take().map_or(Poll::Pending, Poll::Ready))
}

impl Clock for World {
    fn now(&self) -> Time {
        self.now.get()
    }
    fn sleep_until(&self, time: Time) -> impl Future<Output = ()> {
        when(move || (self.now.get() >= time).then_some(()))
    }
}

impl Store for World {
    fn ask(&self, _: Request, _: Time) -> impl Future<Output = Response> {
        self.requests.set(self.requests.get() + 1);
        when(|| self.answer.borrow_mut().take())
    }
    fn news(&self) -> impl Future<Output = WatchEvent> {
        pending()
    }
}

/// Records the end of an operation when its future is dropped.
struct Dropped<'a>(&'a World, Op);

impl Drop for Dropped<'_> {
    fn drop(&mut self) {
        self.0.operations.borrow_mut().push(format!("end {}", self.1));
    }
}

impl Postgres for World {
    async fn perform(&self, operation: Operation) -> OperationResult {
        self.operations.borrow_mut().push(format!("begin {}", operation.op));
        let _dropped = Dropped(self, operation.op);
        when(|| self.performed.borrow_mut().take()).await
    }
    fn report(&self) -> impl Future<Output = Observation> {
        when(|| self.instances.borrow_mut().pop_front())
    }
    fn arm(&self, _: Epoch, _: Time) -> impl Future<Output = Guard> {
        pending()
    }
    fn guard(&self) -> impl Future<Output = Guard> {
        when(|| self.guard.borrow_mut().pop_front())
    }
}

impl ExternalIo for World {
    fn tell(&self, _: Time, _: &Event) {}
    fn reply(&self, _: RequestId, _: Reply) {}
    fn next_command(&self) -> impl Future<Output = (RequestId, Command)> {
        when(|| self.command.borrow_mut().take())
    }
    async fn next_input(&self) -> Input {
        Input::Configure(when(|| self.config.borrow_mut().take()).await)
    }
    async fn ask_peer(&self, _: Inquiry) -> Answer {
        Answer::Unknown
    }
    async fn drain_poolers(&self, _: Inquiry) -> Answer {
        Answer::Unknown
    }
    fn stepped(&self, _: Time, input: &Input, node: &Node) {
        if let Input::Configure(..) = input {
            self.reconfigured.borrow_mut().push((node.config().ttl, self.inputs.borrow().len()));
        } else {
            self.inputs.borrow_mut().push(input.clone());
        }
    }
}

impl World {
    fn at(&self, time: Time) {
        self.now.set(time);
    }

    fn inputs(&self) -> Vec<Input> {
        self.inputs.take()
    }

    /// Starts the driver and advances it until the initial probe and store read are in flight.
    fn started<'a>(&'a self) -> Pin<Box<dyn Future<Output = Exit> + 'a>> {
        let config = Arc::new(Config::new("a".into(), Span::secs(5)));
        let node = Node::new(config, Incarnation(1), PersistentState::default(), None);
        let mut running = Box::pin(run(node, self, self, self, self));
        step(running.as_mut());
        self.at(Time(1));
        step(running.as_mut());
        assert_eq!(self.inputs(), [Input::Wake]);
        running
    }
}

fn step(running: Pin<&mut (impl Future<Output = Exit> + ?Sized)>) -> Option<Exit> {
    match running.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(exit) => Some(exit),
        Poll::Pending => None,
    }
}

fn observation(instance: Instance) -> Observation {
    Observation { instance, saved: Some(PersistentState::default()) }
}

fn absent() -> OperationResult {
    OperationResult { failure: None, found: observation(Instance::Absent), recovered_to: None }
}

#[test]
fn unanswered_request_is_unknown_at_its_deadline() {
    let world = World::default();
    let mut running = world.started();
    assert_eq!(world.requests.get(), 1);
    world.at(Time(1) + Span::millis(2_500) - Span(1));
    step(running.as_mut());
    assert_eq!(world.inputs(), [Input::Wake], "the read is overdue, but still open");
    world.at(Time(1) + Span::millis(2_500));
    // The response is ready in the same poll as the deadline, so it counts as late.
    world.answer.replace(Some(Response::Read(Some(View::default()))));
    step(running.as_mut());
    assert!(world.inputs().contains(&Input::Response(OpId(2), Response::Read(None))));
}

#[test]
fn response_carries_its_request_id() {
    let world = World::default();
    let mut running = world.started();
    world.answer.replace(Some(Response::Read(Some(View::default()))));
    world.performed.replace(Some(absent()));
    step(running.as_mut());
    let inputs = world.inputs();
    assert_eq!(inputs[0], Input::Response(OpId(2), Response::Read(Some(View::default()))));
    assert_eq!(inputs[1], Input::Performed(OpId(1), absent()));
}

#[test]
fn new_operation_cancels_the_previous_one() {
    let world = World::default();
    let mut running = world.started();
    world.guard.borrow_mut().push_back(Guard::Lost);
    step(running.as_mut());
    let operations = world.operations.borrow().join(", ");
    let probe = Op::Probe;
    let kill = Op::Kill;
    assert_eq!(operations, format!("begin {probe}, end {probe}, begin {kill}"));
}

#[test]
fn overdue_operation_is_cancelled() {
    let world = World::default();
    let mut running = world.started();
    world.at(Time(1) + Span::secs(60) + OPERATION_GRACE);
    step(running.as_mut());
    let failure = Some(Failure::TimedOut);
    let late = Input::Performed(
        OpId(1),
        OperationResult { failure, found: Observation::NOTHING, recovered_to: None },
    );
    assert!(world.inputs().contains(&late));
}

#[test]
fn instance_is_not_probed_during_an_operation() {
    let world = World::default();
    let mut running = world.started();
    world.instances.borrow_mut().push_back(observation(Instance::Incomplete));
    step(running.as_mut());
    assert!(world.inputs().is_empty());
    world.performed.replace(Some(absent()));
    step(running.as_mut());
    let inputs = world.inputs();
    assert_eq!(
        inputs[..2],
        [Input::Performed(OpId(1), absent()), Input::Instance(observation(Instance::Incomplete))]
    );
}

#[test]
fn guard_input_has_priority() {
    let world = World::default();
    let mut running = world.started();
    world.answer.replace(Some(Response::Read(Some(View::default()))));
    world.guard.borrow_mut().extend([Guard::Idle, Guard::Lost]);
    step(running.as_mut());
    let inputs = world.inputs();
    assert_eq!(inputs[..2], [Input::Guard(Guard::Idle), Input::Guard(Guard::Lost)]);
}

#[test]
fn a_guard_that_does_not_acknowledge_counts_as_lost() {
    let world = World::default();
    let mut tasks = crate::tasks::Tasks::new(&world, &world, &world, &world);
    tasks.arm(Epoch(1), Time(10));
    world.at(Time(0) + ARM_TIMEOUT);
    let mut next = pin!(tasks.next());
    let polled = next.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert_eq!(polled, Poll::Ready(Input::Guard(Guard::Lost)));
}

#[test]
fn stopped_node_ends_the_loop() {
    let world = World::default();
    let mut running = world.started();
    world.command.replace(Some((RequestId(1), Command::Shutdown)));
    assert!(step(running.as_mut()).is_none());
    world.performed.replace(Some(absent()));
    let exit = step(running.as_mut()).expect("the driver exits");
    assert_eq!(*exit.node.role(), Role::Stopped);
}

#[test]
fn config_change_reaches_the_node_before_pending_inputs() {
    let world = World::default();
    let mut running = world.started();
    for ttl in [Span::secs(9), Span::secs(7)] {
        world.guard.borrow_mut().push_back(Guard::Idle);
        world.config.replace(Some(Arc::new(Config::new("a".into(), ttl))));
        step(running.as_mut());
        assert_eq!(world.reconfigured.take(), [(ttl, 0)]);
        assert_eq!(world.inputs(), [Input::Guard(Guard::Idle)]);
    }
}
