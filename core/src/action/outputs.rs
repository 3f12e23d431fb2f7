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
    pub(crate) fn new(now: Time) -> Outputs {
        Outputs { now, outputs: Vec::new() }
    }

    pub(crate) fn push(&mut self, output: Output) {
        self.outputs.push(output);
    }

    pub(crate) fn emit(&mut self, event: Event) {
        self.push(Output::Event(event));
    }

    pub(crate) fn reply(&mut self, request: RequestId, reply: Reply) {
        self.push(Output::Reply(request, reply));
    }

    pub(crate) fn into_vec(self) -> Vec<Output> {
        self.outputs
    }
}
