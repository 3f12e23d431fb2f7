//! The values of the keys that Primacy maintains for Patroni's tools. No failover decision depends on them.

use super::directory::Member;
use crate::status::Notes;
use primacy_core::store::QuorumRecord;
use primacy_core::{Name, Revision};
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
    /// Reports to operators. Unlike the member key, they remain after the member has stopped.
    pub notes: Notes,
}

impl Published {
    /// Combines the parts of the published state.
    pub fn new(member: Member, lease_revision: Option<Revision>, notes: Notes) -> Published {
        Published { member, lease_revision, notes }
    }
}

/// The value of Patroni's `sync` key: the leader, its synchronous standbys, and how many other standbys a candidate
/// must consult. `None` with asynchronous replication.
pub fn sync(record: &QuorumRecord) -> Option<Value> {
    let names: Vec<&str> = record.quorum.members.keys().map(Name::as_str).collect();
    let quorum = names.len().checked_sub(record.quorum.acks).filter(|_| record.quorum.acks > 0)?;
    Some(json!({"leader": record.leader, "quorum": quorum, "sync_standby": names.join(",")}))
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
