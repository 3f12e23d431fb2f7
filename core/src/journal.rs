//! The format of the agent's journal. A node is deterministic, so replaying the recorded inputs reproduces
//! its decisions.

mod stored_input;

use crate::node::Node;
use crate::protocol::effect::Effect;
use crate::protocol::event::Event;
use crate::protocol::instance::PersistentState;
use crate::protocol::message::{Action, Message};
use crate::protocol::notice::Notice;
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
    /// The node after the previous message. Events of that message may still follow.
    pub snapshot: Option<Box<Node>>,
    /// A message that the node processed.
    pub message: Option<Message>,
    /// The action with which the node reported an event or a notice.
    pub report: Option<Action>,
    /// The number of lines dropped so far because the disk was slow.
    pub dropped: Option<u64>,
}

/// Inputs and configurations have keys of their own, which all releases read. Other messages are under `message`.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct StoredEntry {
    t: Time,
    at: Option<String>,
    start: Option<Start>,
    node: Option<Box<Node>>,
    input: Option<StoredInput>,
    config: Option<Arc<Config>>,
    options: Options,
    message: Option<Message>,
    event: Option<Event>,
    notice: Option<Notice>,
    dropped: Option<u64>,
}

impl From<StoredEntry> for Entry {
    fn from(stored: StoredEntry) -> Entry {
        let StoredEntry { t, at, start, node, input, config, options, message, event, notice, dropped } =
            stored;
        let start = start.map(|start| Box::new(start.node().with_options(options.clone())));
        let change = config.map(|config| Message::Configure(config, Some(options)));
        let message = message.or(input.map(|stored| Message::Input(stored.0))).or(change);
        let report = event.map(|event| Action::Effect(Effect::Tell(event))).or(notice.map(Action::Report));
        Entry { t, at, start, snapshot: node, message, report, dropped }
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
