//! The part of an agent process that the harness controls: its inbox, and whether it may run.

use super::contract::Contract;
use primacy_core::inquiry::Answer;
use primacy_core::instance::{Observation, OperationResult};
use primacy_core::store::{Response, WatchEvent};
use primacy_core::{Command, Config, Epoch, Guard, Incarnation, Input, OpId, RequestId, Time};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;

/// Whether the agent's task may be polled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TaskState {
    Running,
    /// The agent is frozen, or its host is suspended.
    Paused,
    /// The agent was killed.
    Killed,
}

pub(super) struct AgentProcess {
    /// Distinguishes this process from earlier and later agents on the same host.
    pub incarnation: Incarnation,
    pub inbox: RefCell<Inbox>,
    pub contract: RefCell<Contract>,
    pub state: Cell<TaskState>,
    pub waker: RefCell<Option<Waker>>,
}

/// Inputs that have arrived and that the driver has not read yet.
#[derive(Default)]
pub(super) struct Inbox {
    /// The store requests being awaited. A response to any other request is dropped, as its connection is
    /// closed.
    pub answers: BTreeMap<OpId, Option<Response>>,
    /// The inquiries that the driver is working on.
    pub inquiries: BTreeMap<OpId, Option<Answer>>,
    pub messages: VecDeque<Input>,
    pub done: Option<(OpId, OperationResult)>,
    /// The kill deadline that the guard has been asked to acknowledge.
    pub arming: Option<(Epoch, Time)>,
    pub acknowledged: Option<Guard>,
    /// Whether the latest request for a kill deadline was sent, which is not the case while the guard hangs.
    pub is_arm_sent: bool,
    pub guard: VecDeque<Guard>,
    /// Whether the driver is waiting for a probe result.
    pub probing: bool,
    pub observation: Option<Observation>,
    pub watch_events: VecDeque<WatchEvent>,
    pub commands: VecDeque<(RequestId, Command)>,
    /// The newest configuration that the driver has not read.
    pub config: Option<Arc<Config>>,
    /// The configuration that the driver has read and is about to apply.
    pub config_in_use: Option<Arc<Config>>,
}

impl AgentProcess {
    pub(super) fn new(incarnation: Incarnation) -> AgentProcess {
        AgentProcess {
            incarnation,
            inbox: RefCell::default(),
            contract: RefCell::default(),
            state: Cell::new(TaskState::Running),
            waker: RefCell::default(),
        }
    }

    /// Sets whether the task runs, and wakes it if that changed.
    pub(crate) fn set_state(&self, state: TaskState) {
        if self.state.replace(state) != state {
            self.wake();
        }
    }

    fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    /// Puts a configuration into the inbox and wakes the agent.
    pub(crate) fn receive_config(&self, config: Arc<Config>) {
        self.inbox.borrow_mut().config = Some(config);
        self.wake();
    }

    /// Puts an input into the inbox and wakes the agent.
    pub(super) fn receive(&self, input: Input) {
        if let Input::Guard(guard) = input {
            self.contract.borrow_mut().record_guard_status(guard);
        }
        self.inbox.borrow_mut().put(input);
        self.wake();
    }
}

impl Inbox {
    /// Whether there is an unread input of a kind that the driver must always be waiting for.
    pub(crate) fn has_unread(&self) -> bool {
        let answered =
            self.answers.values().any(Option::is_some) || self.inquiries.values().any(Option::is_some);
        let received = !self.guard.is_empty() || !self.watch_events.is_empty() || !self.commands.is_empty();
        answered || received || !self.messages.is_empty() || self.config.is_some()
    }

    fn put(&mut self, input: Input) {
        match input {
            Input::Response(op, response) => {
                if let Some(slot) = self.answers.get_mut(&op) {
                    *slot = Some(response);
                }
            }
            Input::Performed(op, result) => self.done = Some((op, result)),
            Input::Guard(guard) => match (guard, self.arming) {
                (Guard::Armed { epoch, until }, Some((requested_epoch, requested)))
                    if epoch == requested_epoch && until >= requested =>
                {
                    self.acknowledged = Some(guard);
                }
                _ => self.guard.push_back(guard),
            },
            Input::Instance(observation) if self.probing => self.observation = Some(observation),
            Input::Instance(_) => {}
            Input::Watch(event) => self.watch_events.push_back(event),
            Input::Command(request, command) => self.commands.push_back((request, command)),
            Input::Answer(id, answer) => {
                self.inquiries.entry(id).and_modify(|slot| *slot = Some(answer));
            }
            Input::Wake => unreachable!("an externally driven agent has its own timers"),
            other => self.messages.push_back(other),
        }
    }
}
