//! Starts the tasks through which a member takes part in its cluster.

use super::client::{EtcdClient, timeout_limit};
use super::latency;
use super::record_store::EtcdStore;
use crate::config::Settings;
use crate::config::live::LiveSettings;
use crate::store::directory::{Directory, Member};
use crate::store::lease::SharedLease;
use crate::store::patroni_keys::Published;
use crate::store::publisher::Publisher;
use crate::store::status_key;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// A member's access to the store.
pub struct Membership {
    /// Serves the core's reads, transactions and watch.
    pub store: EtcdStore,
    /// Sets the state that the member publishes. Dropping it makes `publisher` write the last state and end.
    pub published: watch::Sender<Published>,
    /// The task that writes the published state.
    pub publisher: JoinHandle<()>,
}

impl EtcdClient {
    /// Starts watching the cluster and publishing `member`. Timeouts and the lifetime of the member key follow later
    /// changes of `settings`.
    pub fn join(&self, settings: &LiveSettings, directory: &Directory, member: Member) -> Membership {
        let lease = SharedLease::default();
        let (published, receiver) = watch::channel(Published { member, ..Published::default() });
        let publisher = Publisher::new(self.clone(), settings.clone(), directory.clone(), lease.clone());
        tokio::spawn(status_key::run(self.clone(), directory.clone(), receiver.clone()));
        let publisher = tokio::spawn(publisher.run(receiver));
        self.etcd.limit_timeout(timeout_limit(&settings.get().core));
        tokio::spawn(follow_timeout_limit(self.clone(), settings.subscribe()));
        tokio::spawn(latency::recover(self.clone(), settings.clone(), directory.clone()));
        let store = EtcdStore::new(self.clone(), settings.clone(), directory.clone(), lease);
        Membership { store, published, publisher }
    }
}

/// Updates the client's timeout limit whenever the settings change.
async fn follow_timeout_limit(client: EtcdClient, mut settings: watch::Receiver<Arc<Settings>>) {
    while settings.changed().await.is_ok() {
        client.etcd.limit_timeout(timeout_limit(&settings.borrow_and_update().core));
    }
}
