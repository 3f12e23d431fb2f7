//! The keys that Primacy maintains for Patroni's tools. No failover decision depends on them.

use super::directory::{Directory, LeaderChange, Member};
use super::slot_status::SlotStatus;
use crate::backend::{LeaseId, Write};
use crate::paths::Paths;
use primacy_core::store::{Key, QuorumRecord, Versioned};
use primacy_core::{Lsn, Name, Node, Revision, Role, Span, SystemId};
use primacy_member::status::Notes;
use serde_json::{Value, json};
use tokio::sync::watch;

/// The reason that Patroni's `history` gives for a timeline that began with a promotion.
pub const PROMOTED: &str = "no recovery target specified";

/// The size limit of the `history` key. It is written in the same transaction as an epoch record, which must not
/// fail because the store rejects large requests.
pub(crate) const HISTORY_BYTES_MAX: usize = 64 << 10;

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
    /// The node's TTL, which exceeds the configured one during a live upgrade. The keys must not expire then either.
    pub ttl: Span,
}

impl Published {
    /// Combines the member key and the reports with the records that `node` has written as the leader.
    pub fn new(member: Member, node: &Node, notes: Notes) -> Published {
        let view = node.lease().map(|_| node.view());
        let lease_revision = view.and_then(|view| view.lease.as_ref()).map(|record| record.revision);
        Published {
            member,
            lease_revision,
            quorum: view.and_then(|view| view.quorum_record.clone()),
            notes,
            ttl: node.config().ttl,
        }
    }

    /// Passes this state and the progress of `node`'s change of the leader to the tasks that publish them.
    pub fn send(self, node: &Node, sender: &watch::Sender<Published>, directory: &Directory) {
        let change = LeaderChange::of(node);
        let has_progressed = *directory.leader_change.get() != change;
        if has_progressed {
            directory.leader_change.set(change);
        }
        sender.send_if_modified(|published| {
            let changed = has_progressed || *published != self;
            *published = self;
            changed
        });
    }
}

impl LeaderChange {
    fn of(node: &Node) -> LeaderChange {
        let records = node.view().lease.as_ref().zip(node.view().quorum_record.as_ref());
        LeaderChange {
            promoting: node
                .lease()
                .filter(|_| matches!(node.role(), Role::Promoting))
                .map(|lease| lease.epoch),
            is_in_progress: records
                .is_some_and(|(lease, quorum)| lease.released.is_some() || quorum.epoch < lease.epoch),
        }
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

pub(crate) fn sync_key(paths: &Paths, record: &QuorumRecord, configured: bool) -> Write {
    match sync(record, configured) {
        Some(sync) => Write::Put(paths.patroni("sync"), sync.to_string().into()),
        None => Write::Delete(paths.patroni("sync")),
    }
}

/// The key `initialize` with its value, which is empty during the bootstrap.
pub(crate) fn initialize(paths: &Paths, system: Option<SystemId>) -> (String, Vec<u8>) {
    (paths.patroni("initialize"), system.map(|system| system.to_string()).unwrap_or_default().into())
}

pub(crate) fn leader(paths: &Paths, name: &Name, lease: LeaseId) -> Write {
    Write::PutExpiring(paths.of(&Key::Leader), name.as_str().into(), lease)
}

pub(crate) fn status(paths: &Paths, slots: &SlotStatus, end: Lsn, site: Option<&str>) -> Write {
    let mut value = slots.to_value(end);
    if let Some(site) = site {
        value["current_site"] = json!(site);
    }
    Write::Put(paths.patroni("status"), value.to_string().into())
}

/// Patroni's `history` key: the newest entries that fit into [`HISTORY_BYTES_MAX`].
pub(crate) fn history(paths: &Paths, entries: &[Value]) -> Write {
    let mut remaining = Some(HISTORY_BYTES_MAX);
    let fits = |entry: &&Value| {
        remaining = remaining.and_then(|bytes| bytes.checked_sub(entry.to_string().len() + 1));
        remaining.is_some()
    };
    let kept = entries.iter().rev().take_while(fits).count();
    Write::Put(paths.patroni("history"), json!(entries[entries.len() - kept..]).to_string().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_change_of_the_leader_is_sent_without_another_change() {
        let config = primacy_core::Config::new("a".into(), Span::secs(5));
        let node = Node::new(config.into(), primacy_core::Incarnation(1), Default::default(), None);
        let directory = Directory::default();
        let (sender, mut receiver) = watch::channel(Published::default());
        directory
            .leader_change
            .set(LeaderChange { promoting: Some(primacy_core::Epoch(2)), is_in_progress: true });
        for is_sent in [true, false] {
            Published::default().send(&node, &sender, &directory);
            assert_eq!(receiver.borrow_and_update().has_changed(), is_sent);
            assert_eq!(*directory.leader_change.get(), LeaderChange::default());
        }
    }
}
