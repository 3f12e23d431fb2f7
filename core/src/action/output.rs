//! Collects the actions of one message.

use crate::protocol::effect::{Effect, Reply};
use crate::protocol::event::Event;
use crate::protocol::message::Action;
use crate::protocol::notice::Notice;
use crate::types::{RequestId, Time};
use alloc::vec::Vec;

pub(crate) struct Output {
    /// The time of the input.
    pub now: Time,
    actions: Vec<Action>,
}

impl Output {
    pub fn new(now: Time) -> Output {
        Output { now, actions: Vec::new() }
    }

    pub fn push(&mut self, effect: Effect) {
        self.act(Action::Effect(effect));
    }

    pub fn act(&mut self, action: Action) {
        self.actions.push(action);
    }

    pub fn report(&mut self, notice: Notice) {
        self.act(Action::Report(notice));
    }

    pub fn emit(&mut self, event: Event) {
        self.push(Effect::Tell(event));
    }

    pub fn reply(&mut self, request: RequestId, reply: Reply) {
        self.push(Effect::Reply(request, reply));
    }

    pub fn into_actions(self) -> Vec<Action> {
        self.actions
    }
}
