//! Starts the tasks through which a member takes part in its cluster.

use super::client::StoreClient;
use super::consul::services;
use super::directory::{Directory, Member};
use super::kubernetes::{routing, scale};
use super::latency;
use super::lease::SharedLease;
use super::patroni_keys::Published;
use super::publisher::Publisher;
use super::record_store::RecordStore;
use super::status_key;
use crate::config::Settings;
use crate::config::live::LiveSettings;
use crate::host::tasks::spawn_permanent;
use futures_util::future::OptionFuture;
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
        spawn_permanent(status_key::run(self.clone(), directory.clone(), receiver.clone()));
        if let StoreClient::Kubernetes(client) = self {
            spawn_permanent(scale::run(client.clone(), settings.get().name.clone(), directory.clone()));
        }
        let registrar = match self {
            StoreClient::Consul(client) => {
                Some(tokio::spawn(services::register(client.clone(), settings.clone(), receiver.clone())))
            }
            StoreClient::Kubernetes(client) => Some(tokio::spawn(routing::run(
                client.clone(),
                settings.get().name.clone(),
                directory.clone(),
                receiver.clone(),
            ))),
            _ => None,
        };
        let publisher = tokio::spawn(async move {
            publisher.run(receiver).await;
            OptionFuture::from(registrar).await;
        });
        self.reconfigure(&settings.get());
        spawn_permanent(follow_settings(self.clone(), settings.subscribe()));
        spawn_permanent(latency::recover(self.clone(), settings.clone(), directory.clone()));
        let store = RecordStore::new(self.clone(), settings.clone(), directory.clone(), lease);
        Membership { store, published, publisher }
    }
}

async fn follow_settings(client: StoreClient, mut settings: watch::Receiver<Arc<Settings>>) {
    while settings.changed().await.is_ok() {
        client.reconfigure(&settings.borrow_and_update());
    }
}
