//! The cluster-wide lock that keeps two agents from making two members unavailable at once.

use super::local::LocalEtcd;
use super::observer::TIMEOUT;
use crate::store::etcd::EtcdClient;
use primacy_etcd::{Client, Compare, Instant, LeaseId, Op};
use std::time::Duration;

const KEY: &str = "/primacy-etcd/lock";

/// How long the lock outlasts a holder that has died.
const TTL: Duration = Duration::from_secs(120);

/// The time limit of a task under the lock. It leaves time for the observation that precedes the task.
pub(super) const TASK_TIMEOUT: Duration = Duration::from_secs(90);

/// The lock, held until it is released or expires.
pub(super) struct Lock {
    client: Client,
    lease: LeaseId,
}

impl Lock {
    /// Returns `None` if another agent or command holds the lock.
    pub async fn acquire(local: &LocalEtcd) -> anyhow::Result<Option<Lock>> {
        let (client, deadline) =
            (EtcdClient::for_command(&local.settings)?.etcd, || Instant::now() + TIMEOUT);
        // The read also finds a member that works, which the single attempts below rely on.
        if !client.read(KEY, deadline()).await?.entries.is_empty() {
            return Ok(None);
        }
        let lease = client.lease_grant(TTL, None, deadline()).await?.id;
        let put = vec![Op::put_with_lease(KEY, local.name(), lease)];
        let result = client.txn(vec![Compare::absent(KEY)], put, Vec::new(), deadline()).await;
        let lock = Lock { client, lease };
        if result.as_ref().is_ok_and(|txn| txn.succeeded) {
            return Ok(Some(lock));
        }
        lock.release().await;
        Ok(result.map(|_| None)?)
    }

    /// If etcd does not take the request, the lock expires instead.
    pub async fn release(self) {
        // The task may have broken the connection, and the read replaces it.
        let _ = self.client.read(KEY, Instant::now() + TIMEOUT).await;
        let _ = self.client.lease_revoke(self.lease, Instant::now() + TIMEOUT).await;
    }
}
