//! The record of the cluster's [procedure](primacy_core::policy::procedure).

use super::backend::{Backend, StoreError, Write};
use super::directory::{Contents, Member, PROCEDURE_NOTE, PROCEDURES_FIELD, VERIFIES_UPGRADES_FIELD};
use super::{hosts, patroni_keys, records, transaction};
use crate::host::clock::calendar_now;
use crate::status::elections::{self, Election};
use primacy_core::policy::procedure::{Goal, Procedure};
use primacy_core::store::{Record, Txn};
use primacy_postgres::format;
use serde::Deserialize as _;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The present or last procedure among the cached keys.
pub fn find(contents: &Contents) -> Option<Procedure> {
    Procedure::deserialize(contents.notes.get(PROCEDURE_NOTE)?).ok()
}

/// Marks `key` as that of a member whose agent carries out procedures.
pub fn with_support(mut key: Member) -> Member {
    key.more.insert(PROCEDURES_FIELD.to_owned(), true.into());
    key.more.insert(VERIFIES_UPGRADES_FIELD.to_owned(), true.into());
    key
}

/// The running members whose agents would ignore a procedure, because they are of an earlier release.
pub fn too_old(contents: &Contents) -> Vec<&str> {
    without_flag(contents, PROCEDURES_FIELD)
}

/// The running members whose agents would not verify a major upgrade, because they are of an earlier release.
pub fn too_old_for_upgrade(contents: &Contents) -> Vec<&str> {
    without_flag(contents, VERIFIES_UPGRADES_FIELD)
}

fn without_flag<'a>(contents: &'a Contents, flag: &str) -> Vec<&'a str> {
    let members = contents.members.iter();
    members.filter(|(_, key)| !key.more.contains_key(flag)).map(|(name, _)| name.as_str()).collect()
}

/// Reads the present or last procedure.
///
/// # Errors
/// If the store is unreachable, or the record is invalid.
pub async fn read(store: &impl Backend) -> Result<Option<Procedure>, StoreError> {
    Ok(hosts::read(store, store.paths().note(PROCEDURE_NOTE)).await?.0)
}

/// Begins a procedure. The inner error is the one in progress that excludes it.
///
/// # Errors
/// If the store is unreachable or did not confirm the write.
pub async fn begin(store: &impl Backend, goal: &Goal) -> Result<Result<Procedure, Procedure>, StoreError> {
    let key = store.paths().note(PROCEDURE_NOTE);
    loop {
        let (last, revision) = hosts::read::<Procedure>(store, key.clone()).await?;
        match (Procedure::begin(last.as_ref(), goal.clone()), last) {
            (Some(new), _) if hosts::write(store, key.clone(), &new, revision).await? => return Ok(Ok(new)),
            (None, Some(last)) => return Ok(Err(last)),
            _ => {}
        }
    }
}

/// Applies `change` to the stored procedure, again if another client was faster. Returns false, and writes nothing, if that has left
/// the stage of `seen`.
///
/// # Errors
/// If the store is unreachable or did not confirm the write.
pub async fn update(
    store: &impl Backend,
    seen: &Procedure,
    change: impl Fn(&mut Procedure),
) -> Result<bool, StoreError> {
    let key = store.paths().note(PROCEDURE_NOTE);
    loop {
        let Some((mut stored, revision)) = read_stage(store, seen).await? else { return Ok(false) };
        change(&mut stored);
        if hosts::write(store, key.clone(), &stored, revision).await? {
            return Ok(true);
        }
    }
}

/// Replaces `seen` by `next` and commits `txn`, in one write. Returns false if the stage or a record of `txn` has changed.
///
/// # Errors
/// If the store is unreachable or did not confirm the write.
pub async fn switch(
    store: &impl Backend,
    seen: &Procedure,
    next: &Procedure,
    txn: &Txn,
) -> Result<bool, StoreError> {
    let Some((_, revision)) = read_stage(store, seen).await? else { return Ok(false) };
    let (paths, key) = (store.paths(), store.paths().note(PROCEDURE_NOTE));
    let expected = txn.compare.iter().map(|(key, revision)| transaction::unchanged(paths, key, *revision));
    let writes = txn.put.iter().map(|record| Write::Put(paths.of(&record.key()), records::encode(record)));
    let writes = writes.chain(txn.put.iter().filter_map(|record| {
        let Record::Initialize(initialize) = record else { return None };
        let (key, value) = patroni_keys::initialize(paths, initialize.system);
        Some(Write::Put(key, value))
    }));
    let writes =
        writes.chain(cause_of_timeline(next, txn).map(|(name, note)| Write::Put(paths.note(&name), note)));
    let own = Write::Put(key.clone(), format::encode(next).expect("a procedure is a JSON object"));
    let (expected, writes) = (expected.chain([(key, revision)]).collect(), writes.chain([own]).collect());
    store.compare_and_swap(expected, writes, REQUEST_TIMEOUT).await
}

/// The name and the value of the note by which `primacy history` tells the switch from an election.
fn cause_of_timeline(procedure: &Procedure, txn: &Txn) -> Option<(String, Vec<u8>)> {
    let rule =
        txn.put.iter().find_map(|record| if let Record::Rule(rule) = record { Some(rule) } else { None })?;
    let cause =
        if matches!(procedure.goal, Goal::Upgrade(_)) { elections::UPGRADE } else { elections::RESTORE };
    let election = Election {
        cause: Some(cause.to_owned()),
        leader: Some(rule.leader.to_string()),
        at: Some(calendar_now()),
        ..Election::default()
    };
    Some((elections::key(rule.epoch), format::encode(&election).expect("an election is a JSON object")))
}

async fn read_stage(store: &impl Backend, seen: &Procedure) -> Result<Option<(Procedure, i64)>, StoreError> {
    let (stored, revision) = hosts::read::<Procedure>(store, store.paths().note(PROCEDURE_NOTE)).await?;
    Ok(stored.filter(|it| (it.id, it.step) == (seen.id, seen.step)).map(|it| (it, revision)))
}
