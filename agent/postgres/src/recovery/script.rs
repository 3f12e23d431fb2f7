//! Runs a user's command that restores a backup into the data directory.
//!
//! Backup tools take the path from their own configuration, so the command writes to the final path and not to a staging
//! directory. The caller must record elsewhere that the data directory is incomplete meanwhile.

use crate::datadir::external::{links, remove_entries};
use crate::datadir::orphans::{RESTORE_VARIABLE, kill_restore_programs, restore_programs};
use crate::datadir::transit::{finish_move, is_vacant, return_host_files, set_host_files_apart};
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::{HOST_SUFFIX, KEPT, SPOOL_SUFFIX};
use crate::settings::Settings;
use crate::settings::Upstream;
use crate::util::child_process::Program;
use crate::util::dirs::{disk_usage, entry_names, is_empty, remove_all};
use crate::util::progress::ProgressTracker;
use crate::util::quoting::conninfo;
use crate::util::{files, layout};
use primacy_os::proc;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::time::{Instant, sleep, timeout};

/// The shortest interval between two measurements of the progress.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The bytes that a process must read or write between two measurements to count as working. A loop that only waits also
/// reads a little, because it starts programs.
const WORKING_BYTES: u64 = 128 << 10;

/// Longer lines of output are split.
const LINE_MAX: usize = 4_096;

/// The number of final lines of output that an error message quotes.
const LINES_QUOTED: usize = 3;

/// How long output is still read after the command has exited. A background process may keep the pipe open.
const DRAIN_TIME: Duration = Duration::from_millis(200);

/// A user's command that restores a backup.
#[derive(Clone, Copy, Debug)]
pub struct RestoreScript<'a> {
    /// The name of the method, for messages.
    pub name: &'a str,
    /// The program and its arguments.
    pub argv: &'a [String],
    /// The command is killed after this long without output, disk or network traffic.
    pub stall: Duration,
}

impl<'a> RestoreScript<'a> {
    /// Describes a command.
    pub fn new(name: &'a str, argv: &'a [String], stall: Duration) -> RestoreScript<'a> {
        RestoreScript { name, argv, stall }
    }
}

/// The recent output of a command.
#[derive(Default)]
struct Output {
    last_lines: RefCell<VecDeque<String>>,
    is_new: Cell<bool>,
}

impl Output {
    /// Logs each line that arrives, until all writers have closed the pipe.
    async fn log(&self, method: &str, mut pipe: pipe::Receiver) {
        let mut line = Vec::new();
        let mut chunk = [0; 4_096];
        while let Ok(read @ 1..) = pipe.read(&mut chunk).await {
            self.is_new.set(true);
            for byte in &chunk[..read] {
                let is_end = matches!(byte, b'\n' | b'\r');
                line.extend((!is_end).then_some(byte));
                if is_end || line.len() >= LINE_MAX {
                    self.push(method, &std::mem::take(&mut line));
                }
            }
        }
        self.push(method, &line);
    }

    fn push(&self, method: &str, line: &[u8]) {
        let line = String::from_utf8_lossy(line).trim().replace(char::is_control, " ");
        if line.is_empty() {
            return;
        }
        tracing::info!("{method}: {line}");
        let mut last = self.last_lines.borrow_mut();
        last.push_back(line);
        if last.len() > LINES_QUOTED {
            last.pop_front();
        }
    }

    fn quoted(&self) -> String {
        match Vec::from(self.last_lines.take()).join("; ") {
            none if none.is_empty() => none,
            lines => format!("; its last output was: {lines}"),
        }
    }
}

impl Postgres {
    /// The connection string with which a restore command can copy `source`. It contains no password.
    pub fn restore_conninfo(&self, source: &Upstream) -> String {
        let database = conninfo(&[("dbname", self.setup().database.clone())]);
        format!("{} {database}", self.setup().script_conninfo(source))
    }

    /// Sets the user's own configuration file, which a restore command may have created outside the data directory.
    pub fn set_custom_conf(&self, path: Option<PathBuf>) {
        self.setup.edit(|settings| settings.custom_conf = path);
    }

    /// Checks that the data directory is vacant, frees the locations that a restore will write to, and sets the host's
    /// files apart until [`Postgres::finish_restore`].
    ///
    /// # Errors
    /// If it is not vacant, or holds files of the agent that a backup tool would delete.
    pub async fn prepare_restore(&self, deadline: Instant) -> Result<(), Error> {
        let settings = self.setup();
        let dir = &self.setup().data_dir;
        kill_restore_programs(dir, deadline).await?;
        finish_move(dir)?;
        if !is_vacant(dir)? {
            return Err(Error::Unfit(format!("cannot restore a backup: {} is not empty", dir.display())));
        }
        self.setup().quarantined().finish_moves()?;
        self.setup().quarantined().vacate_wal_dir().await?;
        self.remove_unfinished(deadline).await?;
        return_host_files(dir)?;
        let is_in_use = settings.run_dir.starts_with(dir)
            || dir.join(KEPT).exists()
            || !self.quarantined_dirs()?.is_empty()
            || !is_empty(&layout::side_path(dir, SPOOL_SUFFIX))?;
        if layout::has_work_dir(dir) && is_in_use {
            return Err(Error::Unfit(format!(
                "cannot restore a backup: {} holds old data, files of this host or the run directory, which a backup tool may \
                 delete; move them away, or set postgresql.data_dir to a subdirectory of the volume",
                dir.display()
            )));
        }
        set_host_files_apart(dir)
    }

    /// Returns the host's files that [`Postgres::prepare_restore`] has set apart to the data directory, in place of those in
    /// the backup. The directory must be complete or vacant.
    ///
    /// # Errors
    /// If a file cannot be moved. The call can be repeated.
    pub fn finish_restore(&self) -> Result<(), Error> {
        let settings = self.setup();
        let dir = &self.setup().data_dir;
        let apart = layout::side_path(dir, HOST_SUFFIX);
        // A work directory is inside the data directory, where the command may have deleted it.
        if (files::exists(&apart)? || layout::is_mount_point(dir)) && !is_vacant(dir)? {
            settings.restore_credentials(dir, &apart)?;
        }
        return_host_files(dir)
    }

    /// Runs a restore command for as long as it makes progress, and logs its output.
    ///
    /// # Errors
    /// If the command fails or stalls. Its processes have been killed then, but the files that it wrote remain.
    pub async fn run_restore(&self, script: RestoreScript<'_>, deadline: Instant) -> Result<(), Error> {
        let settings = self.setup();
        let dir = &self.setup().data_dir;
        settings.write_passfile()?;
        let failed = || Error::io("create a pipe");
        let (reader, writer) = std::io::pipe().map_err(failed())?;
        let reader = pipe::Receiver::from_owned_fd(reader.into()).map_err(failed())?;
        let program = Program::hook("the command", script.argv)
            .env(RESTORE_VARIABLE, &dir.to_string_lossy())
            .env("PGPASSFILE", &settings.passfile().to_string_lossy())
            .output_to(writer.try_clone().map_err(failed())?, writer);
        let output = Output::default();
        let mut tracker = self.track("restore a backup");
        tracker.set_stall_timeout(script.stall);
        let (closed, on_close) = tokio::sync::oneshot::channel();
        let log = async {
            output.log(script.name, reader).await;
            drop::<tokio::sync::oneshot::Sender<()>>(closed);
            std::future::pending::<Infallible>().await
        };
        let run = async {
            let result = program.succeed(deadline).await;
            drop(timeout(DRAIN_TIME, on_close).await);
            result
        };
        let result = tokio::select! {
            result = run => result,
            never = log => match never {},
            () = await_stall(&settings, &mut tracker, &output, deadline) => Err(Error::Unfit(format!(
                "the command was killed after {} s without progress (primacy.restore_stall_timeout)",
                script.stall.as_secs()
            ))),
        };
        kill_restore_programs(dir, deadline).await?;
        let program = script.argv.first().map_or("", String::as_str);
        result.map_err(|error| Error::Unfit(format!("{program}: {error}{}", output.quoted())))?;
        layout::prepare(dir)
    }

    /// Makes a restored data directory durable, which commands such as `cp` and `tar` do not.
    ///
    /// # Errors
    /// If a file cannot be synced.
    pub async fn sync_restored(&self, deadline: Instant) -> Result<(), Error> {
        let sync = self.setup().program("initdb").args(["--sync-only", "-D"]).arg(&self.setup().data_dir);
        sync.watch(&mut self.track("sync the restored files"), deadline, |_, _| false).await?.success()?;
        self.setup().forget_wal_dir()
    }

    /// Deletes the files that a failed restore command has written to the data directory, and the directory itself unless
    /// `keep_dir`. The targets of symbolic links stay, because a link may have been copied from a running server.
    ///
    /// # Errors
    /// If they cannot be deleted by the deadline.
    pub async fn discard_restored(&self, keep_dir: bool, deadline: Instant) -> Result<(), Error> {
        let dir = &self.setup().data_dir;
        if !dir.is_dir() {
            return Ok(());
        }
        self.setup().record_restored_parts()?;
        for (_, location) in links(dir)?.iter().filter(|(_, location)| !location.starts_with(dir)) {
            tracing::warn!(path = %location.display(), "not emptying this tablespace or WAL directory of a failed restore");
        }
        for name in entry_names(dir)?.iter().filter(|name| !layout::is_reserved(name)) {
            match dir.join(name) {
                path if layout::is_mount_point(&path) => {
                    remove_entries(&path, "").map_err(Error::io(format!("empty {}", path.display())))?;
                }
                path if path.is_dir() && !path.is_symlink() => remove_all(path, deadline).await?,
                path => files::remove(&path)?,
            }
        }
        if !keep_dir {
            // Some commands refuse an existing directory. This fails if it holds the agent's work directory.
            drop(std::fs::remove_dir(dir));
        }
        files::sync_parent(&if dir.is_dir() { dir.join("PG_VERSION") } else { dir.clone() })
    }
}

/// Reports the size of the data directory as progress, and returns when the command has stalled.
async fn await_stall(settings: &Settings, tracker: &mut ProgressTracker, output: &Output, deadline: Instant) {
    let dir = &settings.data_dir;
    let mut traffic = BTreeMap::new();
    while tracker.check().is_ok() {
        let began = Instant::now();
        let mut bytes = Some(0);
        let elsewhere = links(dir).unwrap_or_default().into_iter().map(|(_, location)| location);
        for location in [dir.clone()].into_iter().chain(elsewhere) {
            bytes = bytes.zip(disk_usage(location, deadline).await).map(|(sum, more)| sum + more);
        }
        // Measuring a large directory must not slow the restore down.
        sleep(SAMPLE_INTERVAL.max(began.elapsed() * 10)).await;
        bytes.into_iter().for_each(|bytes| tracker.update(|progress| progress.done_bytes = bytes));
        let before = std::mem::take(&mut traffic);
        for pid in restore_programs(dir) {
            let total = proc::io(pid).map_or(0, |io| io.rchar + io.wchar);
            let more = total.saturating_sub(before.get(&pid).copied().unwrap_or(0));
            if more >= WORKING_BYTES || proc::state(pid) == Some('D') {
                tracker.touch();
            }
            traffic.insert(pid, total);
        }
        if output.is_new.take() {
            tracker.touch();
        }
    }
}
