//! The dynamic configuration: the `config` key, which replaces `bootstrap.dcs` in every member's file.
//!
//! Patroni's tools also write the key, so its content is unvalidated input.

use crate::backend::{Backend, Entry, StoreError, Write};
use primacy_member::settings::{Section, patch, pause};
use primacy_os::files;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

const KEY: &str = "config";

const MODE: &str = "synchronous_mode";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a starting agent waits for the store before it falls back to its local copy.
const STARTUP_TIMEOUT: Duration = Duration::from_millis(700);

/// The name of the local copy in the run directory.
const COPY_FILE: &str = "dynamic.json";

/// In the run directory: the key prefix of the cluster that [`COPY_FILE`] belongs to.
const SCOPE_FILE: &str = "dynamic-scope";

/// Patroni's copy, in the data directory.
const PATRONI_COPY_FILE: &str = primacy_postgres::names::PATRONI_DYNAMIC;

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
    pub(crate) fn decode(entry: &Entry) -> Option<Stored> {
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
    let is_mode_removed = match &change {
        Change::Patch(changes) => changes.get(MODE).is_some_and(Value::is_null),
        Change::Replace(section, _) => {
            !has_mode(section) && current.as_ref().is_some_and(|current| has_mode(&current.section))
        }
    };
    let mut section = match (change, &current) {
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
    // Patroni's users turn synchronous mode off by removing the key, whose absence means `quorum` here.
    if is_mode_removed {
        section.insert(MODE.to_owned(), "off".into());
    }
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

fn has_mode(section: &Section) -> bool {
    section.get(MODE).is_some_and(|mode| !mode.is_null())
}

/// Writes `section` if the key still has `revision` or, without a revision, if the key is absent or invalid. Returns
/// whether it was written.
pub(crate) async fn put(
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
    store.compare_and_swap(vec![(key, expected)], vec![write(store, section)], REQUEST_TIMEOUT).await
}

/// The write that stores `section`.
pub(crate) fn write(store: &impl Backend, section: &Section) -> Write {
    Write::Put(store.paths().patroni(KEY), encode(section))
}

/// The dynamic configurations that a starting agent can use, in order of preference: the stored one, then the local
/// copy from its previous run. `has_data` says whether the data directory is initialized.
pub async fn at_start(store: &impl Backend, run_dir: &Path, has_data: bool) -> Vec<Section> {
    let stored = read(&store.strict(), STARTUP_TIMEOUT).await;
    let copy = read_copy(&store.paths().prefix, run_dir);
    let copy = match stored {
        // The cluster was removed. A new one begins with `bootstrap.dcs`.
        Ok(None) if !has_data => None,
        // `primacy resume` changes only the store, so it could not end a pause that exists only in local copies.
        Ok(None) => copy.map(pause::without),
        Ok(Some(_)) | Err(_) => copy,
    };
    stored.ok().flatten().map(|stored| stored.section).into_iter().chain(copy).collect()
}

/// Whether the run directory was last used in a cluster other than the one with this `prefix`.
pub fn is_copy_foreign(prefix: &str, run_dir: &Path) -> bool {
    fs::read(run_dir.join(SCOPE_FILE)).is_ok_and(|owner| owner != prefix.as_bytes())
}

/// Reads the local copy, unless it belongs to another cluster. Older releases do not record the cluster.
pub fn read_copy(prefix: &str, run_dir: &Path) -> Option<Section> {
    match fs::read(run_dir.join(SCOPE_FILE)) {
        Ok(owner) if owner == prefix.as_bytes() => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Ok(_) | Err(_) => return None,
    }
    serde_json::from_slice(&fs::read(run_dir.join(COPY_FILE)).ok()?).ok()
}

/// Saves the configuration in effect to the run directory, for a start while the store is unreachable. `prefix`
/// identifies the cluster.
///
/// # Errors
/// If a file cannot be written.
pub async fn save_copy(section: &Section, prefix: &str, run_dir: &Path) -> anyhow::Result<()> {
    files::write(run_dir.join(COPY_FILE), encode(section)).await?;
    // In this order, a crash cannot attribute the previous cluster's copy to this one.
    Ok(files::write(run_dir.join(SCOPE_FILE), prefix.into()).await?)
}

/// Saves only the maintenance mode keys of `section`, which apply even if the rest is rejected. Does nothing without a copy.
///
/// # Errors
/// If the copy cannot be read or written.
pub async fn save_pause(section: Section, run_dir: &Path) -> anyhow::Result<()> {
    let edit = move |saved: &[u8]| match serde_json::from_slice(saved) {
        Ok(copy) => encode(&pause::with_keys_of(copy, &section)),
        Err(_) => saved.to_vec(),
    };
    files::update(run_dir.join(COPY_FILE), edit).await?;
    Ok(())
}

/// Updates Patroni's copy, from which Patroni restores the `config` key if it takes the cluster back. The agent never reads
/// this file, because a restored backup may contain that of another cluster.
///
/// # Errors
/// If the file cannot be written.
pub async fn save_patroni_copy(section: &Section, data_dir: &Path) -> anyhow::Result<()> {
    let path = data_dir.join(PATRONI_COPY_FILE);
    let text = encode(section);
    let existing = path.clone();
    if primacy_os::spawn_blocking(move || fs::read(existing)).await?.is_ok_and(|existing| existing == text) {
        return Ok(());
    }
    Ok(files::write(path, text).await?)
}

fn encode(section: &Section) -> Vec<u8> {
    Value::Object(section.clone()).to_string().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestStore;
    use serde_json::json;

    fn section(value: Value) -> Section {
        serde_json::from_value(value).expect("a section")
    }

    #[tokio::test]
    async fn removing_the_synchronous_mode_turns_it_off() {
        let store = TestStore::start().await;
        let client = store.client();
        let accept = async |_, _| Ok(());
        let replace = |value| Change::Replace(section(value), None);
        let unset = section(json!({"ttl": 5}));
        let off = section(json!({"ttl": 5, "synchronous_mode": "off"}));
        assert_eq!(change(&client, replace(json!({"ttl": 7})), accept).await, Ok(section(json!({"ttl": 7}))));
        assert_eq!(change(&client, replace(json!({"ttl": 5})), accept).await, Ok(unset));
        let removal = Change::Patch(section(json!({"synchronous_mode": null})));
        assert_eq!(change(&client, removal, accept).await, Ok(off.clone()));
        change(&client, replace(json!({"synchronous_mode": true})), accept).await.expect("a change");
        assert_eq!(change(&client, replace(json!({"ttl": 5})), accept).await, Ok(off));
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
        let prefix = client.paths().prefix.clone();
        fs::create_dir_all(&run_dir).expect("a directory");
        assert_eq!(at_start(&client, &run_dir, true).await, Vec::new());
        let old = section(json!({"ttl": 5}));
        let new = section(json!({"ttl": 6}));
        save_copy(&old, &prefix, &run_dir).await.expect("saved");
        put(&client, &new, None).await.expect("an answer");
        assert_eq!(at_start(&client, &run_dir, true).await, [new, old.clone()]);
        save_copy(&section(json!({"pause": true})), &prefix, &run_dir).await.expect("saved");
        drop(store);
        assert_eq!(at_start(&client, &run_dir, true).await, [section(json!({"pause": true}))]);
        let empty_store = TestStore::start().await;
        let without_pause = at_start(&empty_store.client(), &run_dir, true).await;
        assert_eq!(without_pause, [section(json!({}))], "a pause that is not in the store cannot be ended");
        fs::remove_dir_all(run_dir).expect("removed");
    }

    #[tokio::test]
    async fn copy_of_another_or_a_removed_cluster_is_not_used() {
        let store = TestStore::start().await;
        let run_dir = std::env::temp_dir().join(format!("dynamic-scope-{}", std::process::id()));
        let client = store.client();
        let copy = section(json!({"ttl": 5}));
        fs::create_dir_all(&run_dir).expect("a directory");
        save_copy(&copy, "/service/other/", &run_dir).await.expect("saved");
        assert_eq!(at_start(&client, &run_dir, true).await, Vec::new());
        save_copy(&copy, &client.paths().prefix, &run_dir).await.expect("saved");
        assert_eq!(at_start(&client, &run_dir, false).await, Vec::new(), "neither data nor a key");
        fs::remove_file(run_dir.join(SCOPE_FILE)).expect("removed");
        assert_eq!(at_start(&client, &run_dir, true).await, [copy], "saved by an older release");
        fs::remove_dir_all(run_dir).expect("removed");
    }
}
