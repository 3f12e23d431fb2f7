//! The format of the agent's journal. A node is deterministic, so replaying the recorded inputs reproduces
//! its decisions.

mod stored_input;

use crate::node::Node;
use crate::protocol::event::Event;
use crate::protocol::input::Input;
use crate::protocol::instance::PersistentState;
use crate::types::{Config, Incarnation, Options, Time};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use stored_input::StoredInput;

/// One line of a journal of any release. Besides the times, at most one field is set.
#[derive(Default, serde::Deserialize)]
#[serde(from = "StoredEntry")]
pub struct Entry {
    /// The time on the node's clock.
    pub t: Time,
    /// The wall-clock time in RFC 3339 format. Only starts and snapshots have it.
    pub at: Option<String>,
    /// The node with which the agent started.
    pub start: Option<Box<Node>>,
    /// The node after the previous input. Events of that input may still follow.
    pub snapshot: Option<Box<Node>>,
    /// An input that the node processed.
    pub input: Option<Input>,
    /// An event that the node emitted.
    pub event: Option<Event>,
    /// The number of lines dropped so far because the disk was slow.
    pub dropped: Option<u64>,
}

/// Releases up to 0.4.0 wrote some inputs under `message`, and some events under `notice`.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct StoredEntry {
    t: Time,
    at: Option<String>,
    start: Option<Start>,
    node: Option<Box<Node>>,
    #[serde(alias = "message")]
    input: Option<StoredInput>,
    config: Option<Arc<Config>>,
    options: Options,
    #[serde(alias = "notice")]
    event: Option<Event>,
    dropped: Option<u64>,
}

impl From<StoredEntry> for Entry {
    fn from(stored: StoredEntry) -> Entry {
        let StoredEntry { t, at, start, node, input, config, options, event, dropped } = stored;
        let start = start.map(|start| Box::new(start.node().with_options(options.clone())));
        let change = config.map(|config| Input::Configure(config, Some(options)));
        let input = input.map(|stored| stored.0).or(change);
        Entry { t, at, start, snapshot: node, input, event, dropped }
    }
}

/// The arguments with which an agent created its node.
#[derive(serde::Deserialize)]
struct Start {
    boot: Incarnation,
    config: Config,
    saved: PersistentState,
}

impl Start {
    /// The node in its initial state.
    fn node(self) -> Node {
        Node::new(Arc::new(self.config), self.boot, self.saved)
    }
}

/// Identifies the core's behaviour. Increase it in a release whose core can react differently to the same inputs.
pub const CORE_VERSION: u32 = 8;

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
