//! Writes Patroni's `status` key when the leader's slots change. Heartbeats write it only when the WAL has grown, and are
//! rare with a long `ttl`.

use crate::backend::Backend;
use crate::records::directory::Directory;
use crate::records::member_key::field;
use crate::records::patroni_keys::{self, Published};
use crate::records::transaction::unchanged;
use primacy_core::store::Key;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum interval between writes while only positions change. etcd keeps every revision until it is compacted.
const POSITION_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the agent exits.
pub(super) async fn run(client: impl Backend, directory: Directory, published: watch::Receiver<Published>) {
    let mut slots = directory.slots.subscribe();
    while slots.changed().await.is_ok() {
        let status = slots.borrow_and_update().clone();
        let (revision, end) = {
            let published = published.borrow();
            (published.lease_revision, published.member.get(field::XLOG_LOCATION).known())
        };
        let Some((revision, end)) = revision.zip(end) else { continue };
        let site = published.borrow().member.get(field::SITE).known();
        let still_leader = unchanged(client.paths(), &Key::Lease, revision);
        let put = patroni_keys::status(client.paths(), &status, end, site.as_deref());
        if let Err(error) = client.compare_and_swap(vec![still_leader], vec![put], REQUEST_TIMEOUT).await {
            tracing::debug!(%error, "could not write the status key; a heartbeat will");
        }
        let _ = timeout(POSITION_INTERVAL, slots.wait_for(|now| !now.has_same_names(&status))).await;
        if *slots.borrow() != status {
            slots.mark_changed();
        }
    }
}
