//! One agent process under madsim, from its start to its exit or death.

use super::harness::Harness;
use super::process::{AgentProcess, Inbox, TaskState};
use crate::invariants::Violation;
use crate::run::panic_message;
use crate::world::event::HostId;
use crate::world::host::Agent;
use primacy_core::{Node, Output};
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::task::Poll;

/// The task that runs one agent's driver loop. It implements the driver's I/O traits.
pub(super) struct AgentTask {
    pub harness: Rc<Harness>,
    pub host: HostId,
    pub process: Rc<AgentProcess>,
}

impl AgentTask {
    async fn drive(self, node: Node) {
        let mut running = Box::pin(primacy_driver::run(node, &self, &self, &self, &self));
        let exit = poll_fn(|cx| {
            self.process.waker.replace(Some(cx.waker().clone()));
            match self.process.state.get() {
                TaskState::Running => match catch_unwind(AssertUnwindSafe(|| running.as_mut().poll(cx))) {
                    Ok(Poll::Pending) => {
                        self.check_idle();
                        Poll::Pending
                    }
                    Ok(Poll::Ready(exit)) => Poll::Ready(Some(exit)),
                    Err(panic) => {
                        let description = panic_message(panic.as_ref());
                        self.harness.with_run(|run| {
                            run.record_violation(Violation { id: "assertion", what: description })
                        });
                        Poll::Ready(None)
                    }
                },
                TaskState::Paused => Poll::Pending,
                TaskState::Killed => Poll::Ready(None),
            }
        });
        if exit.await.is_some() {
            self.harness.execute_effect(self.host, Output::Exit);
        }
    }

    /// Waits until `take` returns a value. No waker is registered: every input wakes the task, which then
    /// polls all of its futures.
    pub(super) fn when<T>(&self, mut take: impl FnMut(&mut Inbox) -> Option<T>) -> impl Future<Output = T> {
        poll_fn(move |_| take(&mut self.process.inbox.borrow_mut()).map_or(Poll::Pending, Poll::Ready))
    }
}

impl Harness {
    /// Takes the run's next step and delivers the resulting inputs to the agents.
    pub(super) fn next(self: &Rc<Self>) {
        {
            let mut run = self.run.borrow_mut();
            run.world.now = run.world.now.max(self.now());
            run.next();
        }
        let hosts = self.run.borrow().hosts();
        for host in 0..hosts {
            self.sync_task(host);
        }
        let inputs = std::mem::take(&mut self.run.borrow_mut().inputs);
        let messages = self.run.borrow_mut().take_messages();
        for (host, message) in inputs.into_iter().chain(messages) {
            if let Some(task) = &self.tasks.borrow()[usize::from(host)] {
                task.receive(message);
            }
        }
        let configs = std::mem::take(&mut self.run.borrow_mut().configs);
        for (host, config) in configs {
            if let Some(task) = &self.tasks.borrow()[usize::from(host)] {
                task.receive_config(config);
            }
        }
    }

    /// Starts, kills, pauses or resumes this host's task to match the agent's state in the world.
    fn sync_task(self: &Rc<Self>, host: HostId) {
        let run = self.run.borrow();
        let machine = &run.world.hosts[usize::from(host)];
        let mut tasks = self.tasks.borrow_mut();
        let current = &mut tasks[usize::from(host)];
        let runs = !matches!(machine.agent, Agent::Down);
        if let Some(task) = current.take_if(|task| !runs || task.incarnation != machine.boot) {
            task.set_state(TaskState::Killed);
        }
        let state = if machine.listens() { TaskState::Running } else { TaskState::Paused };
        match (current, &machine.agent) {
            (Some(task), _) => task.set_state(state),
            (current, Agent::Up(node)) => {
                let process = Rc::new(AgentProcess::new(machine.boot));
                let task = AgentTask { harness: Rc::clone(self), host, process: Rc::clone(&process) };
                madsim::task::spawn_local(task.drive(Node::clone(node)));
                *current = Some(process);
            }
            (None, Agent::Down | Agent::Frozen(_)) => {}
        }
    }
}
