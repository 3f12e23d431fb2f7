//! Runs `archive_command` for one file, as PostgreSQL's archiver would.

use crate::archive::config::{Archive, blocking, history_name};
use crate::archive::restore::expand_placeholders;
use crate::archive::spool::copy_durably;
use crate::datadir::timelines::history;
use crate::error::Error;
use crate::lsn::Position;
use crate::names::ARCHIVING_SUFFIX;
use crate::util::dirs::{create_directory, entry_names, sibling_name};
use crate::util::files;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::time::Instant;

/// A private directory for one run of a command, below `DATA_DIR.archiving`. Tools that look for further `.ready`
/// files beside `%p` find none there.
pub(crate) struct Stage {
    pub directory: PathBuf,
    /// That directory, relative to the data directory. It needs no quoting, as commands do not quote `%p`.
    pub relative: String,
}

/// The directories of the stages that exist.
fn in_use() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    static IN_USE: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    IN_USE.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drop for Stage {
    fn drop(&mut self) {
        let directory = std::mem::take(&mut self.directory);
        in_use().remove(&directory);
        primacy_os::spawn_blocking(move || fs::remove_dir_all(directory));
    }
}

impl Archive {
    /// Archives a file from the spool, or else from `pg_wal`, where it must be safe from recycling.
    ///
    /// # Errors
    /// If the command fails, or is killed at the deadline.
    pub async fn push(&self, name: &str, deadline: Instant) -> Result<(), Error> {
        let stage = self.stage().await?;
        let spooled = self.postgres.unarchived_dir()?.join(name);
        let staged = stage.directory.join(name);
        let is_staged = blocking(move || {
            let exists = files::exists(&spooled)?;
            if exists && fs::hard_link(&spooled, &staged).is_err() {
                fs::copy(&spooled, &staged).map_err(Error::io(format!("create {}", staged.display())))?;
            }
            Ok(exists)
        });
        let directory = if is_staged.await? { &stage.relative } else { "pg_wal" };
        self.push_from(&stage, directory, name, deadline).await
    }

    /// Archives a copy of a segment in `pg_wal` as `NAME.partial`, which recovery does not read.
    ///
    /// # Errors
    /// As [`Archive::push`].
    pub async fn push_as_partial(&self, segment: &str, deadline: Instant) -> Result<(), Error> {
        let stage = self.stage().await?;
        let name = format!("{segment}.partial");
        let local = self.postgres.setup().wal_dir().join(segment);
        let staged = stage.directory.join(&name);
        blocking(move || copy_durably(&local, &staged, &|| false)).await?;
        self.push_from(&stage, &stage.relative, &name, deadline).await
    }

    /// Archives a history file with these switch points. The local file is used if it has the same ones.
    ///
    /// # Errors
    /// As [`Archive::push`].
    pub async fn push_history(
        &self,
        timeline: u32,
        switches: &[Position],
        deadline: Instant,
    ) -> Result<(), Error> {
        let stage = self.stage().await?;
        let name = history_name(timeline);
        let switches = switches.to_vec();
        let local = self.postgres.setup().wal_dir().join(&name);
        let staged = stage.directory.join(&name);
        let settings = self.postgres.setup();
        let generated = switches.iter().map(|at| settings.history_line(*at)).collect::<Vec<_>>().join("\n");
        blocking(move || {
            let agrees = |text: &String| history(timeline, text).values().skip(1).eq(&switches);
            let text = files::read(&local)?.filter(agrees).unwrap_or(generated);
            fs::write(&staged, text).map_err(Error::io(format!("write {}", staged.display())))
        })
        .await?;
        self.push_from(&stage, &stage.relative, &name, deadline).await
    }

    pub(super) async fn push_from(
        &self,
        stage: &Stage,
        directory: &str,
        name: &str,
        deadline: Instant,
    ) -> Result<(), Error> {
        if self.library {
            return self.push_through_server(stage.directory.join(name), name, deadline).await;
        }
        if self.command.is_empty() {
            return Err(Error::Unfit("archive_command is not set on this member".to_owned()));
        }
        // In asynchronous mode pgBackRest archives only files that have this marker.
        let ready = stage.directory.join(format!("archive_status/{name}.ready"));
        blocking(move || File::create(ready).map_err(Error::io("create a status file"))).await?;
        let line = expand_placeholders(&self.command, name, &format!("{directory}/{name}"));
        let words = match self.run("archive_command", &line, deadline).await? {
            Some(0) => return Ok(()),
            Some(code) => format!("exit code {code}"),
            None => "terminated by a signal".to_owned(),
        };
        Err(Error::Program { program: "archive_command", words })
    }

    /// Runs a shell command and returns its exit code. Messages of `archive_command` may contain secrets, so
    /// they go to PostgreSQL's log.
    pub(crate) async fn run(
        &self,
        what: &'static str,
        line: &str,
        deadline: Instant,
    ) -> Result<Option<i32>, Error> {
        let program = self.postgres.setup().single_file_command(what, line, Some(&self.environment));
        let log = (what == "archive_command").then(|| self.postgres.postmaster.log_path());
        match blocking(move || Ok(log.and_then(|log| File::options().append(true).open(log).ok()))).await? {
            Some(log) => program.code_logged(log, deadline).await,
            None => program.code(deadline).await,
        }
    }

    pub(crate) async fn stage(&self) -> Result<Stage, Error> {
        static STAGES: AtomicU64 = AtomicU64::new(0);
        let (parent, name) = self.stages()?;
        let path = format!("{name}/{}-{}", std::process::id(), STAGES.fetch_add(1, Ordering::Relaxed));
        let above = parent.strip_prefix(&self.postgres.setup().data_dir).unwrap_or(Path::new(".."));
        let stage = Stage { directory: parent.join(&path), relative: format!("{}/{path}", above.display()) };
        in_use().insert(stage.directory.clone());
        let status = stage.directory.join("archive_status");
        blocking(move || create_directory(&status)).await?;
        Ok(stage)
    }

    /// Removes the temporary files of finished commands: those of an earlier agent, and those that a tool's daemon has written late.
    pub async fn remove_stages(&self) {
        let Ok(stages) = self.stages().map(|(parent, name)| parent.join(name)) else { return };
        let remove = move || {
            let paths = entry_names(&stages)?.into_iter().map(|name| stages.join(name));
            paths.filter(|path| !in_use().contains(path)).for_each(|path| drop(fs::remove_dir_all(path)));
            Ok(())
        };
        drop(blocking(remove).await);
    }

    fn stages(&self) -> Result<(PathBuf, String), Error> {
        let (parent, name) = sibling_name(&self.postgres.setup().data_dir, ARCHIVING_SUFFIX)?;
        let escaped = name.bytes().map(|byte| match byte.is_ascii_alphanumeric() || b"._-".contains(&byte) {
            true => char::from(byte).to_string(),
            false => format!("+{byte:02X}"),
        });
        Ok((parent, escaped.collect()))
    }
}
