//! The values of the keys that Primacy maintains for Patroni's tools. No failover decision depends on them.

use super::directory::Member;
use crate::status::Notes;
use primacy_core::store::{QuorumRecord, Versioned};
use primacy_core::{Name, Node, Revision};
use serde_json::{Value, json};

/// The reason that Patroni's `history` gives for a timeline that began with a promotion.
pub const PROMOTED: &str = "no recovery target specified";

/// The size limit of the `history` key. It is written in the same transaction as an epoch record, which must not
/// fail because the store rejects large requests.
pub(super) const HISTORY_BYTES_MAX: usize = 64 << 10;

/// The state that a member publishes in the store.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Published {
    /// The value of `members/NAME`.
    pub member: Member,
    /// The revision of the lease record, while this member is the leader.
    pub lease_revision: Option<Revision>,
    /// The quorum record, while this member is the leader.
    pub quorum: Option<Versioned<QuorumRecord>>,
    /// Reports to operators. Unlike the member key, they remain after the member has stopped.
    pub notes: Notes,
}

impl Published {
    /// Combines the member key and the reports with the records that `node` has written as the leader.
    pub fn new(member: Member, node: &Node, notes: Notes) -> Published {
        let view = node.lease().map(|_| node.view());
        let lease_revision = view.and_then(|view| view.reign.as_ref()).map(|record| record.revision);
        Published { member, lease_revision, quorum: view.and_then(|view| view.rule.clone()), notes }
    }
}

/// The value of Patroni's `sync` key: the leader, its synchronous standbys, and how many other standbys a candidate
/// must consult. `None` if commits wait for no standby and no synchronous mode is `configured`.
pub fn sync(record: &QuorumRecord, configured: bool) -> Option<Value> {
    let names: Vec<&str> = record.quorum.members.keys().map(Name::as_str).collect();
    let quorum = names.len().checked_sub(record.quorum.acks).filter(|_| record.quorum.acks > 0);
    let standbys = quorum.map(|_| names.join(","));
    (configured || quorum.is_some())
        .then(|| json!({"leader": record.leader, "quorum": quorum.unwrap_or(0), "sync_standby": standbys}))
}

/// The value of Patroni's `history` key: the newest entries that fit into [`HISTORY_BYTES_MAX`].
pub(super) fn history(mut entries: Vec<Value>) -> Value {
    let mut remaining = Some(HISTORY_BYTES_MAX);
    let fits = |entry: &&Value| {
        remaining = remaining.and_then(|bytes| bytes.checked_sub(entry.to_string().len() + 1));
        remaining.is_some()
    };
    let kept = entries.iter().rev().take_while(fits).count();
    Value::Array(entries.split_off(entries.len() - kept))
}
