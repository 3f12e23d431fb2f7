//! Connects a run's world to the agent tasks that madsim drives.

use super::process::{AgentProcess, TaskState};
use crate::run::{Outcome, Run};
use crate::world::event::HostId;
use crate::world::{StepOutput, World};
use madsim::time::{Sleep, TimeHandle};
use primacy_core::{OpId, Output, Time};
use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

pub(super) struct Harness {
    pub run: RefCell<Run>,
    time: TimeHandle,
    /// The agent process on each host.
    pub tasks: RefCell<Vec<Option<Rc<AgentProcess>>>>,
    /// The last ID given to a request or operation. IDs are unique across agents.
    last_op: Cell<u32>,
    /// The wake-up time and the waker of the task that steps the world.
    stepper: RefCell<Option<(u64, Waker)>>,
}

impl Harness {
    /// Must be called inside the madsim runtime.
    pub(super) fn new(run: Run) -> Rc<Harness> {
        Rc::new(Harness {
            tasks: RefCell::new(vec![None; usize::from(run.hosts())]),
            run: RefCell::new(run),
            time: TimeHandle::current(),
            last_op: Cell::new(0),
            stepper: RefCell::new(None),
        })
    }

    /// True time, in microseconds.
    pub(super) fn now(&self) -> u64 {
        u64::try_from(self.time.elapsed().as_micros()).expect("a run is shorter than 2^64 microseconds")
    }

    /// Waits until the next step is due, which an agent may bring forward. Returns false when the run is
    /// over.
    pub(super) async fn due(&self) -> bool {
        let mut alarm = None;
        poll_fn(|cx| {
            let Some(at) = self.run.borrow().due() else { return Poll::Ready(false) };
            if at <= self.now() {
                return Poll::Ready(true);
            }
            self.stepper.replace(Some((at, cx.waker().clone())));
            if alarm.as_ref().is_none_or(|(set, _)| *set != at) {
                alarm = Some((at, Box::pin(self.alarm(at))));
            }
            let (_, alarm) = alarm.as_mut().expect("just set");
            alarm.as_mut().poll(cx).map(|()| true)
        })
        .await
    }

    /// Lets an agent change the world, and wakes the stepping task if that made an earlier step due.
    pub(super) fn change_world(&self, action: impl FnOnce(&mut World, &mut StepOutput)) {
        self.change_run(|run| run.apply_external(self.now(), action));
    }

    /// Like [`change_world`](Harness::change_world), for an action that needs the whole run.
    pub(crate) fn change_run(&self, action: impl FnOnce(&mut Run)) {
        let mut run = self.run.borrow_mut();
        action(&mut run);
        for (task, machine) in self.tasks.borrow().iter().zip(&run.world.hosts) {
            if let Some(task) = task
                && !machine.listens()
            {
                task.set_state(TaskState::Paused);
            }
        }
        if let Some((until, waker)) = &*self.stepper.borrow()
            && run.due().is_none_or(|at| at < *until)
        {
            waker.wake_by_ref();
        }
    }

    /// Executes an agent's effect in the world.
    pub(crate) fn execute_effect(&self, host: HostId, effect: Output) {
        self.change_world(|world, output| world.execute_effects(host, vec![effect], output));
    }

    /// Allocates an ID for a request or operation.
    pub(super) fn next_op(&self) -> OpId {
        self.last_op.set(self.last_op.get() + 1);
        OpId(self.last_op.get())
    }

    /// Calls a closure with the run.
    pub(crate) fn with_run<T>(&self, at: impl FnOnce(&mut Run) -> T) -> T {
        at(&mut self.run.borrow_mut())
    }

    /// The current time on this host's clock.
    pub(super) fn local(&self, host: HostId) -> Time {
        let now = self.now();
        self.run.borrow().world.hosts[usize::from(host)].clock.at(now)
    }

    /// Sleeps until this host's clock shows `time`, plus a random timer delay.
    pub(super) fn sleep_until(&self, host: HostId, time: Time) -> impl Future<Output = ()> + use<> {
        let mut run = self.run.borrow_mut();
        let late = run.schedule.lateness();
        self.alarm(run.world.hosts[usize::from(host)].clock.when(time) + late)
    }

    /// Sleeps for a random time between the two bounds.
    pub(crate) fn sleep_between(&self, low_us: u64, high_us: u64) -> impl Future<Output = ()> + use<> {
        let takes = self.run.borrow_mut().schedule.rng().between(low_us, high_us);
        self.alarm(self.now() + takes)
    }

    /// Sleeps until the true time `at`, in microseconds. madsim's `Sleep` registers another timer on every
    /// poll, and the driver polls all its futures on every input. The task's waker never changes, so this
    /// polls the `Sleep` only once.
    fn alarm(&self, at: u64) -> impl Future<Output = ()> + use<> {
        let time = self.time.clone();
        let mut sleep: Option<Pin<Box<Sleep>>> = None;
        poll_fn(move |cx| {
            let left = Duration::from_micros(at).saturating_sub(time.elapsed());
            if left.is_zero() {
                return Poll::Ready(());
            }
            if sleep.is_none() {
                let sleep = sleep.insert(Box::pin(time.sleep(left)));
                return sleep.as_mut().poll(cx);
            }
            Poll::Pending
        })
    }

    /// Ends the run. Agents that are still running are dropped with the runtime.
    pub(super) fn end(&self) -> Outcome {
        self.run.borrow_mut().end()
    }
}
