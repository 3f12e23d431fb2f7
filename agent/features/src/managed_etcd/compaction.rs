//! `compaction.json`: the revision up to which the next compaction goes. Without it, each start of the agent would postpone compaction.
//!
//! The file's modification time tells when that revision was current.

use primacy_core::Time;
use primacy_core::policy::etcd::maintenance::Maintenance;
use primacy_member::host::clock::span;
use primacy_os::{files, format};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;

const FILE: &str = "compaction.json";

#[derive(Serialize, Deserialize)]
struct Checkpoint {
    revision: u64,
}

/// Resumes from the file in `dir`. One that is unreadable or dated in the future is ignored.
pub(super) fn resume(dir: &Path, now: Time) -> Maintenance {
    let read = |path: &Path| {
        let Checkpoint { revision } = format::decode(&fs::read(path).ok()?).ok()?;
        let age = path.metadata().ok()?.modified().ok()?.elapsed().ok()?;
        Some(Maintenance::resume(revision, now - span(age)))
    };
    read(&dir.join(FILE)).unwrap_or_default()
}

/// Saves a revision that is current now. A failure is only logged, because it can only delay a compaction.
pub(super) fn save(dir: &Path, revision: u64) {
    let write = || anyhow::Ok(files::replace(&dir.join(FILE), &format::encode(&Checkpoint { revision })?)?);
    if let Err(error) = write() {
        tracing::warn!(%error, "could not save the revision of etcd's next compaction");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::Span;
    use std::time::{Duration, SystemTime};

    #[test]
    fn checkpoint_keeps_its_age_across_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let now = Time(0) + Span::secs(5_000);
        let path = dir.path().join(FILE);
        let resumed = || resume(dir.path(), now).checkpoint().map(|(revision, at)| (revision, now.since(at)));
        let date = |time| fs::File::open(&path).unwrap().set_modified(time).unwrap();
        assert_eq!(resumed(), None);
        save(dir.path(), 7);
        date(SystemTime::now() - Duration::from_secs(400));
        let (revision, age) = resumed().unwrap();
        assert!(revision == 7 && (Span::secs(400)..Span::secs(1_000)).contains(&age), "{revision} {age:?}");
        date(SystemTime::now() + Duration::from_secs(4_000));
        assert_eq!(resumed(), None);
        fs::write(&path, "{").unwrap();
        assert_eq!(resumed(), None);
    }

    #[test]
    fn reads_the_released_file() {
        use primacy_member::fixtures::{release_fixture, round_trip};
        assert_eq!(round_trip::<Checkpoint>(&release_fixture(&format!("etcd/{FILE}"))).revision, 7);
    }
}
