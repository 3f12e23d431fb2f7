//! The record of the cluster's [procedure](primacy_core::policy::procedure).

use super::directory::{Contents, PROCEDURE_NOTE};
use super::{hosts, node, patroni_keys, transaction};
use crate::backend::{Backend, StoreError, Write};
use primacy_core::policy::procedure::{Goal, Procedure};
use primacy_core::store::{Record, Txn};
use primacy_member::host::clock::calendar_now;
use primacy_member::status::elections::{self, Election};
use primacy_os::format;
use serde::Deserialize as _;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The present or last procedure among the cached keys. An [unreadable](is_unreadable) record counts as a
/// procedure in progress, of which the goal and the stage are unknown.
pub fn find(contents: &Contents) -> Option<Procedure> {
    match Procedure::deserialize(contents.notes.get(PROCEDURE_NOTE)?) {
        Ok(procedure) => Some(procedure),
        Err(_) => unknown(),
    }
}

fn unknown() -> Option<Procedure> {
    Procedure::begin(None, Goal::Unknown)
}

/// Whether the record exists, but is damaged or in the format of a later release.
pub fn is_unreadable(contents: &Contents) -> bool {
    contents.notes.get(PROCEDURE_NOTE).is_some_and(|record| Procedure::deserialize(record).is_err())
}

/// Reads the present or last procedure.
///
/// # Errors
/// If the store is unreachable, or the record is invalid.
pub async fn read(store: &impl Backend) -> Result<Option<Procedure>, StoreError> {
    Ok(hosts::read(store, store.paths().note(PROCEDURE_NOTE)).await?.0)
}

/// Begins a procedure. The inner error is the one in progress that excludes it, as [`find`] returns it.
///
/// # Errors
/// If the store is unreachable or did not confirm the write.
pub async fn begin(store: &impl Backend, goal: &Goal) -> Result<Result<Procedure, Procedure>, StoreError> {
    let key = store.paths().note(PROCEDURE_NOTE);
    loop {
        let entry = store.get(key.clone(), REQUEST_TIMEOUT).await?;
        let revision = entry.as_ref().map_or(0, |entry| entry.revision);
        let last = entry.and_then(|entry| format::decode(&entry.value).ok().or_else(unknown));
        match (Procedure::begin(last.as_ref(), goal.clone()), last) {
            (Some(new), _) if hosts::write(store, key.clone(), &new, revision).await? => return Ok(Ok(new)),
            (None, Some(last)) => return Ok(Err(last)),
            _ => {}
        }
    }
}

/// Applies `change` to the stored procedure, again if another client was faster. Returns false, and writes
/// nothing, if that has left the stage of `seen`.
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

/// Replaces `seen` by `next` and commits `txn`, in one write. Returns false if the stage or a record of `txn`
/// has changed.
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
    let paths = store.paths();
    let key = paths.note(PROCEDURE_NOTE);
    let mut expected = Vec::new();
    for (record, revision) in &txn.compare {
        expected.push(transaction::unchanged(paths, record, *revision));
    }
    expected.push((key.clone(), revision));
    let mut writes = Vec::new();
    for record in &txn.put {
        writes.push(Write::Put(paths.of(&record.key()), node::encode(record)));
        if let Record::Initialize(initialize) = record {
            let (key, value) = patroni_keys::initialize(paths, initialize.system);
            writes.push(Write::Put(key, value));
        }
    }
    if let Some((name, note)) = cause_of_timeline(next, txn) {
        writes.push(Write::Put(paths.note(&name), note));
    }
    writes.push(Write::Put(key, format::encode(next).expect("a procedure is a JSON object")));
    store.compare_and_swap(expected, writes, REQUEST_TIMEOUT).await
}

/// The name and the value of the note by which `primacy history` tells the switch from an election.
fn cause_of_timeline(procedure: &Procedure, txn: &Txn) -> Option<(String, Vec<u8>)> {
    let rule = txn
        .put
        .iter()
        .find_map(|record| if let Record::Quorum(rule) = record { Some(rule) } else { None })?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_unreadable_record_counts_as_in_progress() {
        let mut later = json!(Procedure::begin(None, Goal::Rotation));
        later["reports"] = json!({"a": {"result": "of_a_later_release"}});
        let mut later_format = json!(Procedure::begin(None, Goal::Rotation));
        later_format["version"] = json!(99);
        for record in
            [later.to_string().as_str(), later_format.to_string().as_str(), "{\"id\": 3, \"goal", ""]
        {
            let mut contents = Contents::default();
            contents.update_note(PROCEDURE_NOTE, record.as_bytes());
            let found = find(&contents).unwrap_or_else(|| panic!("{record:?} counts as no procedure"));
            assert!(!found.has_ended() && !found.may_abort(), "{record:?}");
            assert!(Procedure::begin(Some(&found), Goal::Rotation).is_none(), "{record:?}");
            assert!(is_unreadable(&contents), "{record:?}");
        }
    }
}
