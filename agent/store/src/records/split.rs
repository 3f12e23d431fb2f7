//! The members that have run in another etcd cluster beside this one, after `primacy etcd recover`.
//!
//! Both sides may have accepted writes, so such a member can hold the only copy of some commits. Its note lasts until its agent
//! registers in this cluster, or until `primacy forget`.

use crate::backend::{Backend, StoreError, Write};
use primacy_member::status::Notes;
use primacy_os::format;
use serde_json::json;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The end of a message about two clusters that have met.
pub const HINT: &str =
    "see \"Two clusters after a recovery\" in /usr/share/primacy/docs/operations/managed-etcd.md";

/// What is known of such a member.
pub const FINDING: &str = "it has run in a second cluster since `primacy etcd recover`. Both sides have accepted writes, so \
                           its data directory may hold the only copy of some commits";

pub(crate) fn key(store: &impl Backend, name: &str) -> String {
    store.paths().note(&format!("split/{name}"))
}

pub async fn note(store: &impl Backend, name: &str) -> Result<(), StoreError> {
    let value = format::encode(&json!({ "name": name })).expect("the note is a JSON object");
    store
        .compare_and_swap(Vec::new(), vec![Write::Put(key(store, name), value)], REQUEST_TIMEOUT)
        .await
        .map(drop)
}

/// The members that `notes` name, and the `stopped` one, whose recovered cluster has given way.
pub fn members(notes: Option<&Notes>, stopped: Option<&str>) -> Vec<String> {
    let noted = notes.into_iter().flat_map(Notes::keys).filter_map(|key| key.strip_prefix("split/"));
    noted.filter(|name| Some(*name) != stopped).chain(stopped).map(str::to_owned).collect()
}
