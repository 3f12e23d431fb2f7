//! Keeps what a rewind is about to discard: the diverged WAL beside its loss report, and a copy of the data directory.
//!
//! Both are built in `DATA_DIR.losses/partial` and then renamed, so they appear complete or not at all. Neither uses hard links,
//! because recovery and `pg_rewind` change files in place.

use crate::datadir::evacuate::copy_data_dir;
use crate::datadir::manifest::{Manifest, QuarantineInfo, Uptime, manifest_path};
use crate::datadir::retention::RetentionPolicy;
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, segment_name};
use crate::names::LOSSES_SUFFIX;
use crate::settings::Settings;
use crate::util::bytes::Bytes;
use crate::util::dirs::{
    CancelOnDrop, copy_entry, create_directory, entry_names, remove_all, remove_entry, rename_durably,
};
use crate::util::{files, layout};
use primacy_core::Span;
use primacy_core::policy::quarantine::{Directory, is_expired};
use primacy_os::format;
use primacy_os::spawn_blocking;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

const PARTIAL: &str = "partial";
const WAL_EXTENSION: &str = "wal";

/// Held while [`PARTIAL`] is in use. A cancelled copy continues until the end of its current file.
static BUILDING: Mutex<()> = Mutex::new(());

/// The segments that must still fit after the WAL is kept, for crash recovery and the rewind.
const RESERVED_SEGMENTS: u64 = 4;

/// A copy of the data directory leaves room for a clone, and for a tenth of the volume up to this many bytes.
const RESERVED_BYTES_MAX: u64 = 10 << 30;

/// A directory with diverged WAL segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedWal {
    /// The directory, as `pg_waldump --path` takes it.
    pub path: PathBuf,
    /// The number of segments at the end of the range for which there was no space.
    pub omitted_segments: usize,
}

impl Postgres {
    /// Copies the existing segments from `fork` to `end`, and their timelines' histories. If space is short, it copies the
    /// oldest ones, because the later ones cannot be replayed without them. PostgreSQL must not be running.
    ///
    /// # Errors
    /// If no segment exists or fits, or the copy fails.
    pub async fn save_diverged_wal(
        &self,
        fork: Position,
        end: Position,
        deadline: Instant,
    ) -> Result<SavedWal, Error> {
        let settings = self.setup();
        let path = settings.losses_dir().join(format!("{}-{:016X}.{WAL_EXTENSION}", end.timeline, end.lsn));
        let partial = settings.losses_dir().join(PARTIAL);
        self.remove_partial_save(deadline).await?;
        // An attempt that was interrupted before its report.
        remove_all(path.clone(), deadline).await?;
        let size = settings.control(deadline).await?.segment;
        let wal_dir = settings.wal_dir();
        let mut segments = Vec::new();
        let mut names = Vec::new();
        for range in settings.wal_ranges(fork, end)? {
            let timeline = range.from.timeline;
            names.push(format!("{timeline:08X}.history"));
            for number in range.from.lsn / size..range.to.div_ceil(size) {
                segments.push(segment_name(timeline, number * size, size));
            }
        }
        names.retain(|name| wal_dir.join(name).exists());
        segments.retain(|name| wal_dir.join(name).exists());
        if segments.is_empty() {
            return Err(Error::Unfit("none of its segments exists any more".to_owned()));
        }
        let free = self.disk_space()?.free;
        let room = usize::try_from((free / size).saturating_sub(RESERVED_SEGMENTS)).unwrap_or(usize::MAX);
        if room == 0 {
            return Err(Error::Unfit(format!("only {} are free", Bytes(free))));
        }
        let omitted_segments = segments.len().saturating_sub(room);
        names.extend(segments.into_iter().take(room));
        let target = path.clone();
        build(&partial, deadline, move |partial, is_cancelled| {
            create_directory(partial)?;
            for name in names {
                let failed = Error::io(format!("copy {name} to {}", partial.display()));
                if is_cancelled() {
                    return Err(failed(io::ErrorKind::Interrupted.into()));
                }
                copy_entry(&wal_dir.join(&name), &partial.join(&name), &is_cancelled).map_err(failed)?;
                files::sync_parent(&partial.join(&name))?;
            }
            rename_durably(partial, &target)
        })
        .await?;
        Ok(SavedWal { path, omitted_segments })
    }

    /// Quarantines a copy of the data directory, with its tablespaces and WAL inside, and returns its path. PostgreSQL must not
    /// be running.
    ///
    /// # Errors
    /// If the copy would leave too little space, or is not complete by the deadline. Nothing remains of it then.
    pub async fn quarantine_copy(&self, aside: &QuarantineInfo, deadline: Instant) -> Result<PathBuf, Error> {
        let settings = self.setup();
        let partial = settings.losses_dir().join(PARTIAL);
        self.remove_partial_save(deadline).await?;
        let bytes = self.data_bytes(deadline).await.ok_or(Error::TimedOut("measure the data directory"))?;
        let space = self.disk_space()?;
        let needed = 2 * bytes + (space.total / 10).min(RESERVED_BYTES_MAX);
        if space.free < needed {
            return Err(Error::Unfit(format!(
                "the copy and a reserve need {}, but only {} are free",
                Bytes(needed),
                Bytes(space.free)
            )));
        }
        let (path, _) = settings.quarantined().unused_path(&[])?;
        let manifest = Manifest {
            from: settings.data_dir.clone(),
            bytes: Some(bytes),
            elsewhere: Vec::new(),
            boot: Uptime::now(),
            aside: aside.clone(),
        };
        let target = path.clone();
        build(&partial, deadline, move |partial, is_cancelled| {
            copy_data_dir(&manifest.from, partial, &is_cancelled)?;
            let text = serde_json::json!(format::versioned(&manifest));
            files::replace(&manifest_path(&target), format!("{text:#}").as_bytes())?;
            rename_durably(partial, &target)
        })
        .await?;
        Ok(path)
    }

    /// Deletes the saved WAL that `policy` would not keep of a quarantined directory, and returns its paths. The reports stay.
    pub(super) async fn prune_saved_wal(
        &self,
        policy: RetentionPolicy,
        needed_bytes: u64,
        deadline: Instant,
    ) -> Result<Vec<PathBuf>, Error> {
        let dir = self.setup().losses_dir();
        let mut removed = Vec::new();
        if !files::exists(&dir)? {
            return Ok(removed);
        }
        if let Ok(_idle) = BUILDING.try_lock() {
            remove_entry(&dir.join(PARTIAL))?;
        }
        let span = |duration: Duration| Span(duration.as_micros().try_into().unwrap_or(u64::MAX));
        let mut saved = Vec::new();
        for name in entry_names(&dir)? {
            let path = dir.join(name);
            if path.extension().is_some_and(|extension| extension == WAL_EXTENSION) {
                let modified = path.metadata().and_then(|found| found.modified());
                saved.push((modified.map_err(Error::io(format!("access {}", path.display())))?, path));
            }
        }
        saved.sort();
        let ages = saved.iter().map(|(modified, _)| span(modified.elapsed().unwrap_or_default()));
        // The rewind has reported these transactions as discarded, so their WAL expires.
        let describe = |age| Directory { is_complete: true, is_redundant: true, age, certain_age: age };
        let directories: Vec<_> = ages.map(describe).collect();
        for (at, (_, path)) in saved.into_iter().enumerate() {
            let lacks_space = self.disk_space()?.free < needed_bytes;
            if is_expired(&directories[at..], policy.count, span(policy.age), lacks_space) {
                remove_all(path.clone(), deadline).await?;
                removed.push(path);
            }
        }
        Ok(removed)
    }

    /// Frees the space of a copy that was interrupted.
    pub(super) async fn remove_partial_save(&self, deadline: Instant) -> Result<(), Error> {
        build(&self.setup().losses_dir().join(PARTIAL), deadline, |_, _| Ok(())).await
    }
}

impl Settings {
    fn losses_dir(&self) -> PathBuf {
        layout::side_path(&self.data_dir, LOSSES_SUFFIX)
    }
}

/// Runs `fill` on a blocking thread. `partial` is removed before, and also afterwards if `fill` fails or is cancelled.
async fn build(
    partial: &Path,
    deadline: Instant,
    fill: impl FnOnce(&Path, &dyn Fn() -> bool) -> Result<(), Error> + Send + 'static,
) -> Result<(), Error> {
    let stop = CancelOnDrop::default();
    let stopped = stop.flag();
    let partial = partial.to_owned();
    let built = spawn_blocking(move || {
        let _building = BUILDING.lock().unwrap_or_else(PoisonError::into_inner);
        remove_entry(&partial)?;
        let result = fill(&partial, &|| stopped() || Instant::now() >= deadline);
        if result.is_err() {
            remove_entry(&partial)?;
        }
        result
    });
    built.await.unwrap_or_else(|panic| Err(Error::io("copy the discarded data")(panic.into())))
}
