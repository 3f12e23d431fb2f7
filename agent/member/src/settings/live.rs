//! The settings in effect, which a reload replaces while the agent runs.

use super::member::Settings;
use std::sync::Arc;
use tokio::sync::watch;

/// A shared handle to the current settings. Long-lived tasks call [`get`](Self::get) at each use instead of keeping a copy.
#[derive(Clone)]
pub struct LiveSettings(watch::Sender<Arc<Settings>>);

impl LiveSettings {
    /// Creates a handle with the initial settings.
    pub fn new(settings: Settings) -> LiveSettings {
        LiveSettings(watch::Sender::new(Arc::new(settings)))
    }

    /// Returns the current settings.
    pub fn get(&self) -> Arc<Settings> {
        self.0.borrow().clone()
    }

    /// Returns a receiver that is notified of each later change.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Settings>> {
        self.0.subscribe()
    }

    /// Replaces the settings for all holders of this handle.
    pub fn replace(&self, settings: Settings) {
        self.0.send_replace(Arc::new(settings));
    }
}
