//! The output of one step of a world.

use super::event::{Event, HostId};

/// The output of one step, apart from its change to the world.
#[derive(Clone, Debug, Default)]
pub struct StepOutput {
    /// The events that the step enabled. The simulator assigns each a time.
    pub possible: Vec<Event>,
    /// The events that the nodes emitted.
    pub events: Vec<(HostId, primacy_core::Event)>,
    /// The role transition of each input that a node handled.
    pub moves: Vec<Transition>,
    /// The labels of the nodes' effects.
    pub effects: Vec<&'static str>,
    /// The labels of notable store writes for which no node emits an event.
    pub written: Vec<&'static str>,
    /// Inputs for externally driven agents.
    pub inputs: Vec<(HostId, primacy_core::Input)>,
    /// Replies to operators.
    pub replies: Vec<(HostId, primacy_core::output::Reply)>,
    /// The hosts whose agents shut down cleanly.
    pub exits: Vec<HostId>,
}

impl StepOutput {
    /// Empties all lists and keeps their capacity.
    pub fn clear(&mut self) {
        let StepOutput { possible, events: acknowledged, moves, effects, written, inputs, replies, exits } =
            self;
        possible.clear();
        acknowledged.clear();
        moves.clear();
        effects.clear();
        written.clear();
        inputs.clear();
        replies.clear();
        exits.clear();
    }
}

/// The labels of a node's role before an input, of the input, and of the role after it.
pub type Transition = (&'static str, &'static str, &'static str);
