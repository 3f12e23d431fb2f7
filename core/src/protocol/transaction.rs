//! Requests to the store, their responses, and watch events.

use super::records::{Key, Record};
use super::view::View;
use crate::types::{OpId, Revision};
use alloc::vec::Vec;

/// An atomic compare-and-swap: all records are written at one revision if every compared key still has the
/// given revision.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Txn {
    /// The expected revisions. 0 requires the key to be absent.
    pub compare: Vec<(Key, Revision)>,
    /// The records to write if all comparisons succeed.
    pub put: Vec<Record>,
}

/// The outcome of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum TxnResult {
    /// The records were written at this revision.
    Committed(Revision),
    /// A comparison failed and nothing was written. Contains all records at that moment.
    Refused(View),
    /// The transaction may have been applied or may still be. Only a later read can tell.
    Unknown,
}

/// An event from the watch on the store. Events can be late or lost, so their absence proves nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum WatchEvent {
    /// Records were written at this revision.
    Changed(Revision, Vec<Record>),
    /// The watch was cancelled, compacted or disconnected, so the cached view may be stale.
    Interrupted,
}

/// A request to the store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Request {
    /// A linearizable read of all records.
    Read,
    /// A conditional write.
    Transact(Txn),
}

/// The response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Response {
    /// The result of a read; `None` if it timed out.
    Read(Option<View>),
    /// The outcome of a transaction.
    Transact(TxnResult),
}

/// A response with the identifier of its request.
pub type Answered = (OpId, Response);
