//! The cluster-wide lock that keeps two agents from making two members unavailable at once.

use super::local::LocalEtcd;
use super::observer::TIMEOUT;
use primacy_etcd::{Client, Compare, Instant, LeaseId, Op};
use primacy_store::backends::etcd::EtcdClient;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const KEY: &str = "/primacy-etcd/lock";

/// How long the lock outlasts a holder that has died, was cancelled or could not release it. An etcd election starts this
/// time anew.
pub(super) const TTL: Duration = Duration::from_secs(15);

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a holder renews the lock, so that a member that does not return from a restart cannot keep it.
const LONGEST_HOLD: Duration = Duration::from_secs(105);

/// The time limit of a task under the lock. It leaves time for the observation that precedes the task.
pub(super) const TASK_TIMEOUT: Duration = Duration::from_secs(90);

/// The lock, held until it is released or expires.
pub(super) struct Lock {
    client: Client,
    lease: LeaseId,
    /// Dropping the set ends the renewals.
    _renewals: JoinSet<()>,
}

impl Lock {
    /// Returns `None` if another agent or command holds the lock.
    pub(super) async fn acquire(local: &LocalEtcd) -> anyhow::Result<Option<Lock>> {
        Lock::acquire_with(EtcdClient::for_command(&local.settings)?.etcd, local.name()).await
    }

    async fn acquire_with(client: Client, holder: &str) -> anyhow::Result<Option<Lock>> {
        let deadline = || Instant::now() + TIMEOUT;
        // The read also finds a member that works, which the single attempts below rely on.
        if !client.read(KEY, deadline()).await?.entries.is_empty() {
            return Ok(None);
        }
        let lease = client.lease_grant(TTL, None, deadline()).await?.id;
        let put = vec![Op::put_with_lease(KEY, holder, lease)];
        let result = client.txn(vec![Compare::absent(KEY)], put, Vec::new(), deadline()).await;
        let mut renewals = JoinSet::new();
        renewals.spawn(renew(client.clone(), lease));
        let lock = Lock { client, lease, _renewals: renewals };
        if result.as_ref().is_ok_and(|txn| txn.succeeded) {
            return Ok(Some(lock));
        }
        lock.release().await;
        Ok(result.map(|_| None)?)
    }

    /// If etcd does not take the request, the lock expires instead.
    pub(super) async fn release(self) {
        // The task may have broken the connection, and the read replaces it.
        let _ = self.client.read(KEY, Instant::now() + TIMEOUT).await;
        let _ = self.client.lease_revoke(self.lease, Instant::now() + TIMEOUT).await;
    }
}

async fn renew(client: Client, lease: LeaseId) {
    let renewals = async {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            // After a failure, the client tries the next member.
            let _ = client.lease_keepalive(lease, Instant::now() + TIMEOUT).await;
        }
    };
    let _ = timeout(LONGEST_HOLD, renewals).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_store::backends::etcd::testing::TestStore;

    #[tokio::test]
    async fn only_a_lock_without_a_holder_expires() {
        let (kept, abandoned) = tokio::join!(TestStore::start(), TestStore::start());
        let acquire = async |store: &TestStore| Lock::acquire_with(store.raw(), "a").await.unwrap();
        let held = acquire(&kept).await.expect("a free lock");
        // The holder is cancelled, as when its etcd exits during a task.
        drop(acquire(&abandoned).await.expect("a free lock"));
        let deadline = Instant::now() + Duration::from_secs(60);
        while acquire(&abandoned).await.is_none() {
            assert!(Instant::now() < deadline, "the abandoned lock has not expired");
            sleep(Duration::from_millis(200)).await;
        }
        // etcd looks for expired leases twice a second.
        sleep(Duration::from_secs(1)).await;
        assert!(acquire(&kept).await.is_none(), "the lock has expired while it was held");
        held.release().await;
        assert!(acquire(&kept).await.is_some());
    }
}
