//! Collects the outputs of one input.

use crate::protocol::event::Event;
use crate::protocol::output::{Output, Reply};
use crate::types::{RequestId, Time};
use alloc::vec::Vec;

pub(crate) struct Outputs {
    /// The time of the input.
    pub now: Time,
    outputs: Vec<Output>,
}

impl Outputs {
    pub fn new(now: Time) -> Outputs {
        Outputs { now, outputs: Vec::new() }
    }

    pub fn push(&mut self, output: Output) {
        self.outputs.push(output);
    }

    pub fn emit(&mut self, event: Event) {
        self.push(Output::Event(event));
    }

    pub fn reply(&mut self, request: RequestId, reply: Reply) {
        self.push(Output::Reply(request, reply));
    }

    pub fn into_vec(self) -> Vec<Output> {
        self.outputs
    }
}
