//! Moves a quarantined data directory to another volume. The original is deleted once the copy is complete and durable.

use crate::datadir::external::{links, relink};
use crate::datadir::manifest::{Manifest, QuarantinedDir, manifest_path, read_manifest_file};
use crate::datadir::quarantine::Quarantine;
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::{MOVING_WAL, PARTIAL_SUFFIX, QUARANTINE_SUFFIX};
use crate::util::dirs::{CancelOnDrop, copy_entry, remove_all, rename_durably};
use crate::util::files;
use crate::util::layout::with_suffix;
use primacy_os::format;
use primacy_os::spawn_blocking;
use std::path::{Path, PathBuf};
use tokio::time::Instant;

impl Postgres {
    /// Moves a quarantined data directory, with its WAL and tablespaces, to `DIR/SCOPE.NAME.aside-N`, and returns that
    /// path. The agent never deletes it there.
    ///
    /// # Errors
    /// If it cannot be copied or deleted. One complete copy exists at any time, and the call can be repeated.
    pub async fn evacuate(
        &self,
        quarantined: &QuarantinedDir,
        dir: &Path,
        deadline: Instant,
    ) -> Result<PathBuf, Error> {
        let target = self.setup().quarantined().evacuated_path(quarantined, dir);
        let manifest = Manifest { elsewhere: Vec::new(), ..quarantined.manifest.clone() };
        if !files::exists(&target)? {
            let partial = with_suffix(&target, PARTIAL_SUFFIX);
            remove_all(partial.clone(), deadline).await?;
            let stop = CancelOnDrop::default();
            let from = quarantined.path.clone();
            let to = target.clone();
            let stopped = stop.flag();
            let text = serde_json::json!(format::versioned(&manifest));
            let copied = spawn_blocking(move || {
                copy_data_dir(&from, &partial, &|| stopped() || Instant::now() >= deadline)?;
                files::replace(&manifest_path(&to), format!("{text:#}").as_bytes())?;
                rename_durably(&partial, &to)
            });
            copied.await.unwrap_or_else(|panic| Err(Error::io("copy a data directory")(panic.into())))?;
        } else if read_manifest_file(&manifest_path(&target)).ok() != Some(manifest) {
            return Err(Error::Unfit(format!(
                "{} exists and is another copy; move it away",
                target.display()
            )));
        }
        self.remove_quarantined(quarantined, deadline).await?;
        Ok(target)
    }

    /// Frees the space in `dir` that interrupted calls of [`Postgres::evacuate`] still occupy.
    ///
    /// # Errors
    /// If their files cannot be deleted by the deadline.
    pub async fn remove_partial_copies(&self, dir: &Path, deadline: Instant) -> Result<(), Error> {
        for quarantined in self.quarantined_dirs()? {
            remove_all(
                with_suffix(&self.setup().quarantined().evacuated_path(&quarantined, dir), PARTIAL_SUFFIX),
                deadline,
            )
            .await?;
        }
        Ok(())
    }
}

impl Quarantine<'_> {
    fn evacuated_path(&self, quarantined: &QuarantinedDir, dir: &Path) -> PathBuf {
        let settings = self.settings;
        let number = quarantined.seconds;
        dir.join(format!("{}.{}{QUARANTINE_SUFFIX}{number}", settings.scope, settings.name))
    }
}

/// Copies a data directory so that it depends on no other directory.
pub(super) fn copy_data_dir(from: &Path, to: &Path, is_cancelled: &impl Fn() -> bool) -> Result<(), Error> {
    let copy = |from: &Path, to: &Path| {
        let what = format!("copy {} to {}", from.display(), to.display());
        copy_entry(from, to, is_cancelled).map_err(Error::io(what))
    };
    copy(from, to)?;
    for (link, location) in links(from)? {
        if link == Path::new("pg_wal") {
            // An interrupted move may have put a part of the WAL there already.
            copy(&location, &to.join(MOVING_WAL))?;
            files::remove(&to.join(&link))?;
            rename_durably(&to.join(MOVING_WAL), &to.join(&link))?;
        } else {
            let name = format!("tablespace-{}", link.file_name().unwrap_or_default().display());
            copy(&location, &to.join(&name))?;
            relink(to, &link, &Path::new("..").join(name))?;
        }
    }
    files::sync_parent(&to.join("PG_VERSION"))
}
