//! The format of the agent's journal. A node is deterministic, so replaying the recorded inputs reproduces
//! its decisions.

mod stored_input;
mod stored_options;

use crate::node::Node;
use crate::protocol::event::Event;
use crate::protocol::input::Input;
use crate::protocol::instance::PersistentState;
use crate::types::{Config, Incarnation, LastSeen, Time};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use stored_input::StoredInput;
use stored_options::StoredOptions;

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
    /// The input that the node processed. Up to 0.4.0, one line had both the configuration and the facts about the cluster.
    pub inputs: Vec<Input>,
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
    config: Option<Config>,
    options: Option<StoredOptions>,
    #[serde(alias = "notice")]
    event: Option<Event>,
    dropped: Option<u64>,
}

impl From<StoredEntry> for Entry {
    fn from(stored: StoredEntry) -> Entry {
        let StoredEntry { t, at, start, node, input, config, options, event, dropped } = stored;
        let mut entry = Entry { t, at, snapshot: node, event, dropped, ..Entry::default() };
        if let Some(start) = start {
            entry.start = Some(Box::new(start.node(options.unwrap_or_default())));
        } else if let Some(mut config) = config {
            if let Some(options) = options {
                options.settings.add_to(&mut config);
                entry.inputs.push(Input::Cluster(options.cluster));
            }
            entry.inputs.push(Input::Configure(Arc::new(config)));
        } else if let Some(StoredInput(input)) = input {
            entry.inputs.push(input);
        }
        entry
    }
}

/// The arguments with which an agent created its node.
#[derive(serde::Deserialize)]
struct Start {
    boot: Incarnation,
    config: Config,
    saved: PersistentState,
    last_seen: Option<LastSeen>,
}

impl Start {
    /// The node in its initial state.
    fn node(mut self, options: StoredOptions) -> Node {
        options.settings.add_to(&mut self.config);
        Node::new(Arc::new(self.config), self.boot, self.saved, self.last_seen.or(options.last_seen))
            .with_cluster(options.cluster)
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
