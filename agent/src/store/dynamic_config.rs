//! The dynamic configuration: the `config` key, which replaces `bootstrap.dcs` in every member's file.
//!
//! Patroni's tools also write the key, so its content is unvalidated input.

use super::backend::{Backend, Entry, StoreError, Write};
use crate::config::{Section, patch, pause};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

const KEY: &str = "config";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a starting agent waits for the store before it falls back to its local copy.
const STARTUP_TIMEOUT: Duration = Duration::from_millis(700);

/// The name of the local copy in the run directory.
const COPY_FILE: &str = "dynamic.json";

/// The dynamic configuration as read from the store.
#[derive(Clone, Debug, PartialEq)]
pub struct Stored {
    /// The settings.
    pub section: Section,
    /// The revision of the key.
    pub revision: i64,
}

/// A requested change of the dynamic configuration.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Merges these settings into it; see [`patch`].
    Patch(Section),
    /// Replaces it. If a revision is given, the key must still have that revision.
    Replace(Section, Option<i64>),
}

/// The reason why a [`Change`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The key does not exist.
    #[error("the cluster has no dynamic configuration yet; its first primary creates it")]
    Missing,
    /// Another client changed the key after it was read.
    #[error("the dynamic configuration was changed concurrently; review it and try again")]
    Conflict,
    /// The new configuration failed validation.
    #[error("{0}")]
    Invalid(String),
    /// A store request failed. The message says whether the change may have been applied.
    #[error("{0}")]
    Store(String),
}

impl Stored {
    /// Parses the key's value. Returns `None` unless it is a JSON object.
    pub(super) fn decode(entry: &Entry) -> Option<Stored> {
        let section = serde_json::from_slice(&entry.value).ok()?;
        Some(Stored { section, revision: entry.revision })
    }
}

/// Reads the dynamic configuration. An invalid value counts as absent.
///
/// # Errors
/// If the store is unreachable.
pub async fn read(store: &impl Backend, timeout: Duration) -> Result<Option<Stored>, StoreError> {
    Ok(store.get(store.paths().patroni(KEY), timeout).await?.as_ref().and_then(Stored::decode))
}

/// Applies `change` if `validate(before, after)` accepts it and no other client changes the key meanwhile. Returns
/// the resulting configuration.
///
/// # Errors
/// See [`ChangeError`].
pub async fn change<Validation: Future<Output = Result<(), String>>>(
    store: &impl Backend,
    change: Change,
    validate: impl FnOnce(Section, Section) -> Validation,
) -> Result<Section, ChangeError> {
    let failed = |error: StoreError| ChangeError::Store(format!("store request failed: {error}"));
    let current = read(store, REQUEST_TIMEOUT).await.map_err(failed)?;
    let revision = current.as_ref().map(|current| current.revision);
    // Resuming skips validation, so that an unrelated error cannot keep a cluster in maintenance mode.
    let resumes = matches!(&change, Change::Patch(changes) if *changes == pause::disable());
    let section = match (change, &current) {
        (Change::Patch(_), None) => return Err(ChangeError::Missing),
        (Change::Patch(changes), Some(current)) => {
            let mut section = current.section.clone();
            pause::clear_details(&mut section, &changes);
            patch(&mut section, changes);
            section
        }
        (Change::Replace(_, Some(expected)), _) if revision != Some(expected) => {
            return Err(ChangeError::Conflict);
        }
        (Change::Replace(section, _), _) => section,
    };
    if current.as_ref().is_some_and(|current| current.section == section) {
        return Ok(section);
    }
    if !resumes {
        let before = current.map(|current| current.section).unwrap_or_default();
        validate(before, section.clone()).await.map_err(ChangeError::Invalid)?;
    }
    let written = put(store, &section, revision).await.map_err(failed)?;
    if written { Ok(section) } else { Err(ChangeError::Conflict) }
}

/// Writes `section` if the key still has `revision` or, without a revision, if the key is absent or invalid. Returns
/// whether it was written.
pub(super) async fn put(
    store: &impl Backend,
    section: &Section,
    revision: Option<i64>,
) -> Result<bool, StoreError> {
    let key = store.paths().patroni(KEY);
    let expected = match revision {
        Some(revision) => revision,
        None => match store.get(key.clone(), REQUEST_TIMEOUT).await? {
            Some(entry) if Stored::decode(&entry).is_some() => return Ok(false),
            Some(invalid) => invalid.revision,
            None => 0,
        },
    };
    let put = Write::Put(key.clone(), Value::Object(section.clone()).to_string().into_bytes());
    store.compare_and_swap(vec![(key, expected)], vec![put], REQUEST_TIMEOUT).await
}

/// The dynamic configurations that a starting agent can use, in order of preference: the stored one, then the local
/// copy from its previous run.
pub async fn at_start(store: &impl Backend, run_dir: &Path) -> Vec<Section> {
    let stored = read(&store.strict(), STARTUP_TIMEOUT).await;
    let copy =
        fs::read(run_dir.join(COPY_FILE)).ok().and_then(|text| serde_json::from_slice::<Section>(&text).ok());
    // `primacy resume` changes only the store, so it could not end a pause that exists only in local copies.
    let copy = if matches!(stored, Ok(None)) { copy.map(pause::without) } else { copy };
    stored.ok().flatten().map(|stored| stored.section).into_iter().chain(copy).collect()
}

/// Saves the configuration in effect to the run directory, for a start while the store is unreachable.
///
/// # Errors
/// If the file cannot be written.
pub fn save_copy(section: &Section, run_dir: &Path) -> io::Result<()> {
    let (path, new) = (run_dir.join(COPY_FILE), run_dir.join("dynamic.json.new"));
    fs::write(&new, Value::Object(section.clone()).to_string())?;
    fs::rename(new, path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::testing::TestStore;
    use serde_json::json;

    fn section(value: Value) -> Section {
        serde_json::from_value(value).expect("a section")
    }

    #[tokio::test]
    async fn invalid_or_conflicting_change_writes_nothing() {
        let store = TestStore::start().await;
        let client = store.client();
        let accept = async |_, _| Ok(());
        let set_ttl = |ttl: u64| Change::Patch(section(json!({"ttl": ttl})));
        assert_eq!(change(&client, set_ttl(5), accept).await, Err(ChangeError::Missing));
        let first = section(json!({"ttl": 5}));
        assert_eq!(put(&client, &first, None).await, Ok(true));
        assert_eq!(put(&client, &section(json!({})), None).await, Ok(false), "the key exists");

        let refused = change(&client, set_ttl(0), async |_, _| Err("ttl: no".into())).await;
        assert_eq!(refused, Err(ChangeError::Invalid("ttl: no".into())));
        let stored = read(&client, REQUEST_TIMEOUT).await.expect("an answer").expect("a configuration");
        assert_eq!(stored.section, first);
        assert_eq!(change(&client, set_ttl(9), accept).await, Ok(section(json!({"ttl": 9}))));
        let stale = Change::Replace(section(json!({"ttl": 7})), Some(stored.revision));
        assert_eq!(change(&client, stale, accept).await, Err(ChangeError::Conflict));
        let replaced = change(&client, Change::Replace(section(json!({"ttl": 8})), None), accept).await;
        assert_eq!(replaced, Ok(section(json!({"ttl": 8}))));
        let invalid = vec![Write::Put(client.paths().patroni(KEY), "{ttl".into())];
        assert_eq!(client.compare_and_swap(Vec::new(), invalid, REQUEST_TIMEOUT).await, Ok(true));
        assert_eq!(put(&client, &first, None).await, Ok(true), "an invalid value counts as absent");
    }

    #[tokio::test]
    async fn start_without_store_uses_local_copy() {
        let store = TestStore::start().await;
        let run_dir = std::env::temp_dir().join(format!("dynamic-{}", std::process::id()));
        let client = store.client();
        fs::create_dir_all(&run_dir).expect("a directory");
        assert_eq!(at_start(&client, &run_dir).await, Vec::new());
        let (old, new) = (section(json!({"ttl": 5})), section(json!({"ttl": 6})));
        save_copy(&old, &run_dir).expect("saved");
        put(&client, &new, None).await.expect("an answer");
        assert_eq!(at_start(&client, &run_dir).await, [new, old.clone()]);
        save_copy(&section(json!({"pause": true})), &run_dir).expect("saved");
        drop(store);
        assert_eq!(at_start(&client, &run_dir).await, [section(json!({"pause": true}))]);
        let empty_store = TestStore::start().await;
        let without_pause = at_start(&empty_store.client(), &run_dir).await;
        assert_eq!(without_pause, [section(json!({}))], "a pause that is not in the store cannot be ended");
        fs::remove_dir_all(run_dir).expect("removed");
    }
}
