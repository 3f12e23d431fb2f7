//! What the operator confirms before a copy replaces the cluster's data.

use primacy_core::Name;
use primacy_features::backup::copy::Origin;
use primacy_postgres::{Bytes, format_lsn};
use primacy_store::records::directory::Contents;
use primacy_store::records::member_key::field;
use primacy_store::records::snapshot::Snapshot;

/// The warning for a restore to the copy with this `origin`, which the member `me` has.
pub(super) fn text(me: &Name, snapshot: &Snapshot, origin: &Origin) -> String {
    let mut paragraphs = vec![discarded_commits(snapshot, origin), new_roles(me, snapshot)];
    paragraphs.extend(members_down(snapshot));
    paragraphs.push(old_data(&snapshot.contents));
    paragraphs.join(".\n")
}

fn discarded_commits(snapshot: &Snapshot, origin: &Origin) -> String {
    let last = match &origin.last_commit {
        Some(time) => format!("that of {time}, at {}", origin.fork),
        None => origin.fork.to_string(),
    };
    let end = format_lsn(snapshot.wal_end.0);
    let timeline = snapshot.view.epoch();
    let distance = Bytes(snapshot.wal_end.0.saturating_sub(origin.fork.lsn.0));
    format!(
        "This discards every commit after {last}. The cluster has reached {end} on timeline {timeline}, \
         {distance} of WAL further"
    )
}

fn new_roles(me: &Name, snapshot: &Snapshot) -> String {
    let roles =
        format!("All sessions end, {me} becomes the primary, and the other members are cloned from it");
    if snapshot.view.members.keys().all(|name| name == me) {
        return roles;
    }
    format!(
        "{roles}. Until a clone is complete, commits are not replicated, or wait if synchronous_mode_strict \
         is on"
    )
}

fn members_down(snapshot: &Snapshot) -> Option<String> {
    let members = snapshot.view.members.keys().map(Name::as_str);
    let down: Vec<&str> = members.filter(|name| !snapshot.contents.members.contains_key(*name)).collect();
    if down.is_empty() {
        return None;
    }
    Some(format!("These members are down, and are cloned when they return: {}", down.join(", ")))
}

/// Promises that the old WAL is archived only if a member reports a working archive, and none a failure.
fn old_data(contents: &Contents) -> String {
    let kept = "Any subscriptions stay disabled, and must be resynchronized. The old data directories are \
                quarantined";
    let mut is_reported = false;
    for (name, key) in &contents.members {
        let Some(archive) = key.get(field::ARCHIVE).known() else { continue };
        is_reported = true;
        if let Some(error) = archive.error {
            return format!(
                "{kept}.\nArchiving fails on {name}: {error}.\nUnless you repair that first, no later \
                 restore can get the unarchived commits back"
            );
        }
    }
    if is_reported {
        return format!("{kept}, and their WAL is archived");
    }
    format!(
        "{kept}.\nNo member reports that archiving works, so a later restore may not get the discarded \
         commits back; see `primacy doctor`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn old_data_with(keys: &[&str]) -> String {
        let mut contents = Contents::default();
        for (number, key) in keys.iter().enumerate() {
            contents.update_member(&format!("m{number}"), key.as_bytes());
        }
        old_data(&contents)
    }

    #[test]
    fn archived_wal_is_promised_only_if_a_member_reports_that() {
        let working = r#"{"archive": {"pending_files": 0}}"#;
        assert!(old_data_with(&[working, "{}"]).ends_with("their WAL is archived"));
        assert!(old_data_with(&[working, r#"{"archive": {"error": "full"}}"#]).contains("fails on m1: full"));
        assert!(old_data_with(&["{}"]).contains("No member reports"));
        assert!(old_data_with(&[r#"{"archive": {"error": {"code": 5}}}"#]).contains("No member reports"));
    }
}
