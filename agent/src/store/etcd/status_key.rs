//! Writes Patroni's `status` key when the leader's slots change. Heartbeats write it only when the WAL has grown, and are
//! rare with a long `ttl`.

use super::client::EtcdClient;
use crate::store::directory::Directory;
use crate::store::patroni_keys::Published;
use primacy_core::Lsn;
use primacy_core::store::Key;
use primacy_etcd::{Compare, Instant, Is, Op};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum interval between writes while only positions change. etcd keeps every revision until it is compacted.
const POSITION_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the agent exits.
pub(super) async fn run(client: EtcdClient, directory: Directory, published: watch::Receiver<Published>) {
    let mut slots = directory.lock().slots.subscribe();
    while slots.changed().await.is_ok() {
        let status = slots.borrow_and_update().clone();
        let (revision, end) = {
            let published = published.borrow();
            (published.lease_revision, published.member.number("xlog_location"))
        };
        let Some((revision, end)) = revision.zip(end) else { continue };
        let revision = i64::try_from(revision.0).unwrap_or(i64::MAX);
        let still_leader = Compare::mod_revision(client.paths.of(&Key::Reign), Is::Equal, revision);
        let put = Op::put(client.paths.patroni("status"), status.to_value(Lsn(end)).to_string());
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        if let Err(error) = client.etcd.txn(vec![still_leader], vec![put], Vec::new(), deadline).await {
            tracing::debug!(%error, "could not write the status key; a heartbeat will");
        }
        let _ = timeout(POSITION_INTERVAL, slots.wait_for(|now| !now.has_same_names(&status))).await;
        if *slots.borrow() != status {
            slots.mark_changed();
        }
    }
}
