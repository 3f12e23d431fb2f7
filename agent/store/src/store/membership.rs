//! Starts the tasks through which a member takes part in its cluster.

use super::backend::Backend as _;
use super::client::StoreClient;
use super::directory::{Directory, Member};
use super::latency;
use super::lease::SharedLease;
use super::patroni_keys::Published;
use super::publisher::Publisher;
use super::record_store::RecordStore;
use super::status_key;
use crate::config::Settings;
use crate::config::live::LiveSettings;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// A member's access to the store.
pub struct Membership {
    /// Serves the core's reads, transactions and watch.
    pub store: RecordStore,
    /// Sets the state that the member publishes. Dropping it makes `publisher` write the last state and end.
    pub published: watch::Sender<Published>,
    /// The task that writes the published state.
    pub publisher: JoinHandle<()>,
}

impl StoreClient {
    /// Starts watching the cluster and publishing `member`. Timeouts and the lifetime of the member key follow later
    /// changes of `settings`.
    pub fn join(&self, settings: &LiveSettings, directory: &Directory, member: Member) -> Membership {
        let lease = SharedLease::default();
        let (published, receiver) = watch::channel(Published { member, ..Published::default() });
        let publisher = Publisher::new(self.clone(), settings.clone(), directory.clone(), lease.clone());
        tokio::spawn(status_key::run(self.clone(), directory.clone(), receiver.clone()));
        let publisher = tokio::spawn(publisher.run(receiver));
        self.set_timeouts(&settings.get().core);
        tokio::spawn(follow_timeouts(self.clone(), settings.subscribe()));
        tokio::spawn(latency::recover(self.clone(), settings.clone(), directory.clone()));
        let store = RecordStore::new(self.clone(), settings.clone(), directory.clone(), lease);
        Membership { store, published, publisher }
    }
}

/// Updates the client's timeouts whenever the settings change.
async fn follow_timeouts(client: StoreClient, mut settings: watch::Receiver<Arc<Settings>>) {
    while settings.changed().await.is_ok() {
        client.set_timeouts(&settings.borrow_and_update().core);
    }
}
