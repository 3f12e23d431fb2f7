//! Collects the effects of one input.

use crate::protocol::effect::{Effect, Reply};
use crate::protocol::event::Event;
use crate::types::{RequestId, Time};
use alloc::vec::Vec;

pub(crate) struct Output {
    /// The time of the input.
    pub now: Time,
    effects: Vec<Effect>,
}

impl Output {
    pub fn new(now: Time) -> Output {
        Output { now, effects: Vec::new() }
    }

    pub fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    pub fn emit(&mut self, event: Event) {
        self.push(Effect::Tell(event));
    }

    pub fn reply(&mut self, request: RequestId, reply: Reply) {
        self.push(Effect::Reply(request, reply));
    }

    pub fn into_effects(self) -> Vec<Effect> {
        self.effects
    }
}
