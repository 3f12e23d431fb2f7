//! Inspects a data directory whose agent is stopped, for commands such as `adopt` and `rebuild-store`.

use super::{last_seen, state_file};
use crate::adapter;
use crate::convert::data;
use anyhow::{Context, bail};
use primacy_core::instance::{Data, Instance, PersistentState};
use primacy_guard::proc::{Proc, is_hidden};
use primacy_member::host::{directories, service_user};
use primacy_member::settings::Settings;
use primacy_postgres::{DataDirState, Instant};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The timeout of the inspection, which has to search for the end of the WAL.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A stopped instance. It holds the agent's lock, so no agent can start while it exists.
pub struct OfflineInstance {
    /// The contents of the state file.
    pub saved: PersistentState,
    /// The newest state of the store that the member has seen.
    pub last_seen: Option<primacy_core::rebuild::LastSeen>,
    /// The system identifier, timeline history and end of the WAL.
    pub data: Data,
    /// The data directory has a `standby.signal` file.
    pub standby: bool,
    /// The adapter for this data directory.
    pub postgres: primacy_postgres::Postgres,
    _lock: File,
}

impl OfflineInstance {
    /// Makes a restored backup keep the ID in its state file, because records in the store now refer to it.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub async fn keep_identity(&self) -> anyhow::Result<()> {
        Ok(self.postgres.set_identity(&state_file::identity(&self.saved)?).await?)
    }
}

/// Locks and inspects the data directory named in `settings`. A process of root changes for good to the directory's owner.
///
/// # Errors
/// If an agent or PostgreSQL is running on it, or if it is empty, incomplete or unreadable.
pub async fn inspect(mut settings: Settings) -> anyhow::Result<OfflineInstance> {
    service_user::become_owner_of(&settings.postgres.data_dir)?;
    let directories::Claim { data_dir, run_dir, lock } =
        directories::claim(&settings.postgres.data_dir, settings.postgres.run_dir.as_deref())?;
    settings.postgres.data_dir = data_dir;
    let mut saved = state_file::load_as_stored(&settings.postgres.data_dir, &run_dir)?;
    let dir = settings.postgres.data_dir.clone();
    let path = dir.display();
    if saved.rewinding {
        bail!(
            "{path} is inconsistent because a rewind was interrupted; use the data directory of another member"
        );
    }
    if let Some((pid, program)) = process_in(&dir).context("could not list the running processes")? {
        bail!("{}", refusal(&dir, pid, &program));
    }
    let postgres = adapter::create(&settings, run_dir)?;
    match postgres.inspect(Instant::now() + TIMEOUT).await? {
        DataDirState::Present(present) => {
            let data = data(present.system_id, present.position, &present.forks);
            let clean = present.clean;
            let signal = present.signal;
            saved.detect_manual_promotion(&Instance::Stopped { data: data.clone(), clean, signal });
            Ok(OfflineInstance {
                saved,
                last_seen: last_seen::read(&dir),
                data,
                standby: signal,
                postgres,
                _lock: lock,
            })
        }
        DataDirState::Absent => bail!("{path} is empty or does not exist"),
        DataDirState::Incomplete(why) => bail!("{path}: {why}"),
        DataDirState::Foreign(why) => bail!("{path}: {why}"),
    }
}

/// The pid and executable of a process whose working directory is `dir`. Every PostgreSQL process works in
/// its data directory.
fn process_in(dir: &Path) -> io::Result<Option<(i32, PathBuf)>> {
    let proc = Proc::open()?;
    for pid in proc.pids()? {
        match proc.link(pid, "cwd") {
            Ok(cwd) if cwd.as_deref() == Some(dir) => {
                return Ok(Some((pid, proc.link(pid, "exe")?.unwrap_or_default())));
            }
            Ok(_) => {}
            // Processes of other users are hidden, but PostgreSQL runs as the current user.
            Err(error) if is_hidden(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// The error message for such a process, which may also be an operator's shell.
fn refusal(dir: &Path, pid: i32, program: &Path) -> String {
    let path = dir.display();
    let name = program.file_name().unwrap_or_default().display();
    if program.ends_with("postgres") {
        format!("PostgreSQL is running on {path} (pid {pid}); stop it first")
    } else {
        format!(
            "process {pid} ({name}) has {path} as its working directory; end it or change its directory first"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_process_by_working_directory() {
        let dir =
            std::env::temp_dir().canonicalize().unwrap().join(format!("primacy-work-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        assert_eq!(process_in(&dir).unwrap(), None);
        let mut child = std::process::Command::new("sleep").arg("60").current_dir(&dir).spawn().unwrap();
        let (pid, program) = process_in(&dir).unwrap().unwrap();
        assert_eq!(pid, child.id().cast_signed());
        let message = refusal(&dir, pid, &program);
        assert!(message.contains("(sleep) has") && !message.contains("PostgreSQL"), "{message}");
        assert!(refusal(&dir, pid, Path::new("/bin/postgres")).contains("PostgreSQL is running on"));
        child.kill().unwrap();
        child.wait().unwrap();
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
