//! What an agent keeps of its node's life, so that it can live once more: since a node decides from its inputs alone, the same comes
//! of them again.

use crate::instance::PersistentState;
use crate::{Config, Event, Incarnation, Input, Node, Time};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;

/// A line of a journal. Apart from the times it has one of these.
#[derive(serde::Deserialize)]
pub struct Line {
    /// When, on the clock of the node.
    #[serde(default)]
    pub t: Time,
    /// When, by the calendar: as RFC 3339 has it, with the two that follow.
    #[serde(default)]
    pub at: Option<String>,
    /// An agent's life begins.
    pub start: Option<Start>,
    /// How the node is in the middle of it, after the input before. The events that follow until the next one may be of that.
    pub node: Option<Box<Node>>,
    /// The node learns something.
    pub input: Option<Input>,
    /// It has told something.
    pub event: Option<Event>,
    /// So many lines have been lost so far.
    pub dropped: Option<u64>,
}

/// The beginning of an agent's life.
#[derive(serde::Deserialize)]
pub struct Start {
    /// See [`Incarnation`].
    pub boot: Incarnation,
    /// See [`Config`].
    pub config: Config,
    /// See [`PersistentState`].
    pub saved: PersistentState,
}

impl Start {
    /// The node that has just begun.
    pub fn node(self) -> Node {
        Node::new(Arc::new(self.config), self.boot, self.saved).with_peer_queries(true)
    }
}

/// Identifies the core's behaviour. Increase it in a release whose core can react differently to the same inputs.
pub const CORE_VERSION: u32 = 2;

/// The fields of a start or snapshot line that identify the writer, readable even if the rest of the line is not.
#[derive(serde::Deserialize)]
pub struct Header {
    /// Other lines lack this field, and so do not parse as a header.
    #[serde(rename = "at")]
    _at: String,
    core: Option<u32>,
}

impl Header {
    /// The writer's [`CORE_VERSION`].
    pub fn core_version(&self) -> u32 {
        self.core.unwrap_or(1)
    }
}
