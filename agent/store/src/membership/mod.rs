//! Starts the tasks through which a member takes part in its cluster.

mod latency;
pub(crate) mod lease;
mod overtaken;
pub(crate) mod publisher;
pub(crate) mod record_store;
mod status_key;
mod watch;

pub use record_store::WRITE_LATENCY;

use crate::backends::consul::services;
use crate::backends::kubernetes::{routing, scale};
use crate::client::StoreClient;
use crate::records::directory::{Directory, Member};
use crate::records::patroni_keys::Published;
use futures_util::future::OptionFuture;
use lease::SharedLease;
use primacy_member::host::tasks::spawn_permanent;
use primacy_member::settings::Settings;
use primacy_member::settings::live::LiveSettings;
use publisher::Publisher;
use record_store::RecordStore;
use std::sync::Arc;
use tokio::task::JoinHandle;

/// A member's access to the store.
pub struct Membership {
    /// Serves the core's reads, transactions and watch.
    pub store: RecordStore,
    /// Sets the state that the member publishes. Dropping it makes `publisher` write the last state and end.
    pub published: tokio::sync::watch::Sender<Published>,
    /// The task that writes the published state.
    pub publisher: JoinHandle<()>,
}

impl StoreClient {
    /// Starts watching the cluster and publishing `member`. Timeouts and the lifetime of the member key follow later
    /// changes of `settings`.
    pub fn join(&self, settings: &LiveSettings, directory: &Directory, member: Member) -> Membership {
        let lease = SharedLease::default();
        let (published, receiver) = tokio::sync::watch::channel(Published { member, ..Published::default() });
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

async fn follow_settings(client: StoreClient, mut settings: tokio::sync::watch::Receiver<Arc<Settings>>) {
    while settings.changed().await.is_ok() {
        client.reconfigure(&settings.borrow_and_update());
    }
}
