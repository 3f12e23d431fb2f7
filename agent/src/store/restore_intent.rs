//! The note that a cluster is to be restored from a backup, so that no member runs `initdb` in the meantime.

use super::backend::{Backend, StoreError, Write};
use primacy_postgres::format;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The note's value.
#[derive(PartialEq, Serialize, Deserialize)]
pub struct Intent {
    /// The member that has begun the restore.
    pub member: String,
    /// Its `bootstrap.method`.
    pub method: String,
}

impl Intent {
    /// The key below `primacy/`.
    pub const KEY: &str = "bootstrap/method";

    /// The value before any member has begun.
    pub fn announced() -> Intent {
        Intent { member: String::new(), method: String::new() }
    }

    /// Writes [`Intent::announced`].
    ///
    /// # Errors
    /// If the store did not confirm the write.
    pub async fn announce(store: &impl Backend) -> Result<(), StoreError> {
        let value = format::encode(&Intent::announced()).unwrap_or_default();
        let put = vec![Write::Put(store.paths().note(Intent::KEY), value)];
        store.compare_and_swap(Vec::new(), put, REQUEST_TIMEOUT).await.map(drop)
    }
}
