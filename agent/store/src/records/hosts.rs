//! The records of joining and leaving hosts: claimed names, removed databases, and the generation of join tokens.

use super::{node, split};
use crate::backend::{Backend, StoreError, Write};
use primacy_core::store::View;
use primacy_member::status::Notes;
use primacy_os::format;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The record of a host that has joined, or has begun to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The member name.
    pub name: String,
    /// The `host:port` of the member's REST API.
    pub address: String,
}

#[derive(Serialize, Deserialize)]
struct Removal {
    name: String,
}

#[derive(Serialize, Deserialize)]
struct Tokens {
    revocations: u32,
}

/// Reads the claim to `name`, and the revision of its key.
///
/// # Errors
/// If the store is unreachable or the record is unreadable.
pub async fn claim_to(store: &impl Backend, name: &str) -> Result<(Option<Claim>, i64), StoreError> {
    read(store, claim_key(store, name)).await
}

/// The claim to `name` among the notes that the agent watches.
pub fn claim_in(notes: &Notes, name: &str) -> Option<Claim> {
    Claim::deserialize(notes.get(&claim_note(name))?).ok()
}

/// The hosts that have joined, or have begun to, and are not marked as removed.
pub fn claimed_in(notes: &Notes) -> Vec<String> {
    let claims = notes.keys().filter_map(|key| claim_in(notes, key.strip_prefix("hosts/")?));
    claims.map(|claim| claim.name).filter(|name| !notes.contains_key(&format!("removed/{name}"))).collect()
}

/// Writes a claim. Returns false if its key no longer has `revision`.
///
/// # Errors
/// If the store did not confirm the write.
pub async fn claim(store: &impl Backend, claim: &Claim, revision: i64) -> Result<bool, StoreError> {
    write(store, claim_key(store, &claim.name), claim, revision).await
}

/// Records that the database of member `name` is gone for good. Elections ignore this record.
///
/// # Errors
/// If the store did not confirm the write.
pub async fn mark_removed(store: &impl Backend, name: &str) -> Result<(), StoreError> {
    let key = removal_key(store, name);
    loop {
        let (_, revision) = read::<Removal>(store, key.clone()).await?;
        if write(store, key.clone(), &Removal { name: name.to_owned() }, revision).await? {
            return delete(store, split::key(store, name)).await;
        }
    }
}

/// Deletes the [removal](mark_removed) and the [split] note of a member that has returned.
///
/// # Errors
/// If the store did not confirm the write.
pub async fn clear_removal(store: &impl Backend, name: &str) -> Result<(), StoreError> {
    delete(store, removal_key(store, name)).await?;
    delete(store, split::key(store, name)).await
}

async fn delete(store: &impl Backend, key: String) -> Result<(), StoreError> {
    if store.get(key.clone(), REQUEST_TIMEOUT).await?.is_some() {
        store.compare_and_swap(Vec::new(), vec![Write::Delete(key)], REQUEST_TIMEOUT).await?;
    }
    Ok(())
}

/// Whether `name` was [marked as removed](mark_removed) after its agent last wrote its member record in `view`.
///
/// # Errors
/// If the store is unreachable or the record is unreadable.
pub async fn is_removed(store: &impl Backend, view: &View, name: &str) -> Result<bool, StoreError> {
    let (_, marked) = read::<Removal>(store, removal_key(store, name)).await?;
    let record = view.members.iter().find(|(known, _)| known.as_str() == name);
    Ok(record.is_some_and(|(_, record)| record.revision < node::revision(marked)))
}

fn removal_key(store: &impl Backend, name: &str) -> String {
    store.paths().note(&format!("removed/{name}"))
}

/// The generation below which join tokens are revoked, among the notes that the agent watches.
pub fn revocations_in(notes: &Notes) -> u32 {
    notes.get("tokens").and_then(|note| Tokens::deserialize(note).ok()).map_or(0, |tokens| tokens.revocations)
}

/// Raises that generation to at least `revocations`, and returns it.
///
/// # Errors
/// If the store is unreachable or did not confirm the write.
pub async fn raise_revocations(store: &impl Backend, revocations: u32) -> Result<u32, StoreError> {
    let key = store.paths().note("tokens");
    loop {
        let (tokens, revision) = read::<Tokens>(store, key.clone()).await?;
        let stored = tokens.map_or(0, |tokens| tokens.revocations);
        if stored >= revocations || write(store, key.clone(), &Tokens { revocations }, revision).await? {
            return Ok(stored.max(revocations));
        }
    }
}

/// PostgreSQL ignores case in `synchronous_standby_names`, so names that differ only in case share a key.
fn claim_key(store: &impl Backend, name: &str) -> String {
    store.paths().note(&claim_note(name))
}

fn claim_note(name: &str) -> String {
    format!("hosts/{}", name.to_ascii_lowercase())
}

pub async fn read<T: DeserializeOwned>(
    store: &impl Backend,
    key: String,
) -> Result<(Option<T>, i64), StoreError> {
    let Some(entry) = store.get(key.clone(), REQUEST_TIMEOUT).await? else { return Ok((None, 0)) };
    let record =
        format::decode(&entry.value).map_err(|error| StoreError::new(format!("{key}: {error}"), false))?;
    Ok((Some(record), entry.revision))
}

pub async fn write(
    store: &impl Backend,
    key: String,
    record: &impl Serialize,
    revision: i64,
) -> Result<bool, StoreError> {
    let value = format::encode(record).expect("the records are JSON objects");
    store.compare_and_swap(vec![(key.clone(), revision)], vec![Write::Put(key, value)], REQUEST_TIMEOUT).await
}
