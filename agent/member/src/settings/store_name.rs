//! The name of the store in messages.
//!
//! A process uses one store, and many messages are built far from the settings.

use std::fmt;
use std::sync::{PoisonError, RwLock};

/// Displays as `etcd`, `Consul`, `ZooKeeper` or `Kubernetes`, according to the configuration that this process has read.
pub static STORE: StoreName = StoreName(RwLock::new("etcd"));

/// The type of [`STORE`].
pub struct StoreName(RwLock<&'static str>);

impl StoreName {
    /// Sets the name.
    pub fn set(&self, name: &'static str) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = name;
    }

    /// Puts the name into a message of the core, which knows only etcd. A name that merely contains `etcd` stays as it is.
    pub fn name_in(&self, message: &str) -> String {
        let word = |word: &str| match word.strip_prefix("etcd") {
            Some(end @ ("" | ";" | ",")) => format!("{self}{end}"),
            Some("3") if self.get() != "etcd" => self.get().to_lowercase(),
            _ => word.to_owned(),
        };
        message.split(' ').map(word).collect::<Vec<_>>().join(" ")
    }

    /// The name.
    pub fn get(&self) -> &'static str {
        *self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Display for StoreName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.get())
    }
}
