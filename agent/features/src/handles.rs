//! What the tasks that carry out operator actions work with.

use primacy_member::settings::live::LiveSettings;
use primacy_member::status::StatusHandle;
use primacy_store::StoreClient;
use primacy_store::records::directory::Directory;

/// Handles to the parts of a running agent.
#[derive(Clone)]
pub struct Handles {
    /// Changes the keys of the store.
    pub client: StoreClient,
    /// The settings in effect.
    pub settings: LiveSettings,
    /// The node's state and its command channel.
    pub status: StatusHandle,
    /// The cached keys of the store.
    pub directory: Directory,
}

impl Handles {
    /// Clones each handle.
    pub fn new(
        client: &StoreClient,
        live: &LiveSettings,
        status: &StatusHandle,
        directory: &Directory,
    ) -> Self {
        let client = client.clone();
        let settings = live.clone();
        Handles { client, settings, status: status.clone(), directory: directory.clone() }
    }
}
