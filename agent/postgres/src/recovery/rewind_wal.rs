//! The WAL that a rewind needs.
//!
//! `pg_rewind` reads the target's WAL from the last checkpoint record before the divergence point. The recovery that
//! follows starts at that checkpoint's redo point, which may be many segments earlier, and `pg_rewind` deletes those
//! segments unless the source has them. So missing segments are fetched first, from the source or the archive, and the
//! segments for recovery are kept outside the data directory while `pg_rewind` runs.

use crate::datadir::control::ControlData;
use crate::datadir::timelines::TimelineHistory;
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, format_lsn, parse_lsn, segment_name};
use crate::names::{FETCHED_WAL, REWIND_WAL_SUFFIX};
use crate::settings::{Settings, Upstream};
use crate::util::child_process::Program;
use crate::util::dirs::{entry_names, remove_all, sibling_name};
use crate::util::files;
use crate::util::progress::ProgressTracker;
use primacy_os::permissions;
use primacy_os::spawn_blocking;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use tokio::time::Instant;

/// Obtains segments for one rewind.
struct Collector<'a> {
    settings: &'a Settings,
    source: &'a Upstream,
    /// The names in the source's `pg_wal`.
    on_source: BTreeSet<String>,
    /// The divergence point.
    fork: u64,
    segment: u64,
    tracker: ProgressTracker,
    deadline: Instant,
}

impl Postgres {
    /// Makes the WAL available that a rewind to the source's `timeline` needs. Changes no existing file.
    pub(crate) async fn collect_wal(
        &self,
        source: &Upstream,
        timeline: u32,
        control: &ControlData,
        deadline: Instant,
    ) -> Result<(), Error> {
        let settings = &self.setup();
        let segment = control.segment;
        let (ours, theirs, fork) = settings.compare_histories(source, timeline, control, deadline).await?;
        if let Some(received) = self.end_before_recovery()?.filter(|received| received.lsn < fork) {
            return Err(Error::Unrewindable(format!(
                "an earlier recovery wrote local WAL after {received}, before the divergence point {}",
                format_lsn(fork)
            )));
        }
        // A position within the last record: the shutdown checkpoint, or the last record that a standby has replayed.
        let last = control.checkpoint.lsn.max(control.recovery_end.lsn.saturating_sub(1));
        if last < fork {
            // That record precedes the divergence point, so `pg_rewind` has nothing to undo.
            return Ok(());
        }
        let names = settings.query(source, "SELECT pg_ls_dir('pg_wal', true, false)", deadline).await?;
        let on_source = names.lines().map(str::to_owned).collect();
        fresh_dir(&settings.wal_stash()?)?;
        let tracker = self.track("collect WAL for the rewind");
        let mut collector = Collector { settings, source, on_source, fork, segment, tracker, deadline };
        let redo = (control.checkpoint.lsn < fork).then_some(control.redo.lsn);
        collector.collect_target(&ours, last, redo).await?;
        collector.collect_fork_segment(&theirs).await?;
        remove_all(settings.wal_dir().join(FETCHED_WAL), deadline).await
    }

    /// Fetches the WAL that the source wrote during the rewind, so that the standby becomes consistent without a source.
    pub(crate) async fn fetch_wal(
        &self,
        source: &Upstream,
        from: Position,
        deadline: Instant,
    ) -> Result<(), Error> {
        let settings = &self.setup();
        let directory = self.setup().wal_dir().join(FETCHED_WAL);
        let control = settings.control(deadline).await?;
        // pg_receivewal stops only beyond the end position, so an idle source has to write a record.
        let write = "SELECT pg_logical_emit_message(true, 'primacy', 'rewound')";
        if let Err(error) = settings.query(source, write, deadline).await {
            tracing::warn!(%error, "could not write WAL on the source; the standby will stream the rest");
            return files::sync_parent(&directory);
        }
        let (receive, seed) =
            settings.receive_wal(source, from, control.recovery_end.lsn, control.segment, &directory)?;
        let mut tracker = self.track("fetch the WAL written meanwhile");
        receive.watch(&mut tracker, deadline, |_, _| false).await?.success()?;
        files::remove(&seed)?;
        let failed = || Error::io("move the fetched WAL into pg_wal");
        for name in entry_names(&directory)? {
            let to = settings.wal_dir().join(name.to_string_lossy().trim_end_matches(".partial"));
            fs::rename(directory.join(&name), to).map_err(failed())?;
        }
        fs::remove_dir(&directory).map_err(failed())?;
        files::sync_parent(&directory)
    }
}

impl Settings {
    /// Puts the segments back that `pg_rewind` has deleted and recovery needs.
    pub(crate) async fn unstash_wal(&self, segment: u64) -> Result<(), Error> {
        let stash = self.wal_stash()?;
        let is_whole = |path: &Path| fs::metadata(path).is_ok_and(|file| file.len() == segment);
        for name in entry_names(&stash)? {
            let from = stash.join(&name);
            let to = self.wal_dir().join(&name);
            if is_whole(&from) && !is_whole(&to) {
                files::remove(&to)?;
                link_or_copy(from, to).await?;
            }
        }
        Ok(())
    }
}

impl Collector<'_> {
    /// Goes back from the end of the target's WAL to the redo point of the last common checkpoint, which is searched
    /// for unless `redo` is given.
    async fn collect_target(
        &mut self,
        history: &TimelineHistory,
        end: u64,
        mut redo: Option<u64>,
    ) -> Result<(), Error> {
        let settings = self.settings;
        let segment = self.segment;
        for number in (1..=end / segment).rev() {
            let start = segment_start(history, number, segment);
            let name = segment_name(start.timeline, start.lsn, segment);
            let path = settings.wal_dir().join(&name);
            if !files::exists(&path)? {
                match self.fetch(start, &name).await? {
                    Some(fetched) => link_or_copy(fetched, path.clone()).await?,
                    None if redo.is_some() => return Err(unavailable(&name)),
                    // Leave the error to `pg_rewind`, which reads the WAL back to the checkpoint record
                    // itself and names the missing segment.
                    None => return Ok(()),
                }
            }
            if start.lsn + segment <= self.fork {
                let stashed = settings.wal_stash()?.join(&name);
                // If a hard link fails, as across file systems, copy the segment only if the source lacks it,
                // because `pg_rewind` deletes only those.
                if fs::hard_link(&path, &stashed).is_err() && !self.on_source.contains(&name) {
                    link_or_copy(path, stashed).await?;
                }
            }
            if redo.is_none() && start.lsn < self.fork {
                redo = self.last_redo(start).await?;
            }
            self.tracker.update(|progress| progress.done_bytes += segment);
            if redo.is_some_and(|redo| redo >= start.lsn) {
                break;
            }
        }
        Ok(())
    }

    /// Fetches the source's version of the segment that contains the divergence point, unless `pg_rewind`
    /// will copy it. Without it, recovery would read the target's version and replay the diverged records.
    async fn collect_fork_segment(&mut self, history: &TimelineHistory) -> Result<(), Error> {
        let start = segment_start(history, self.fork / self.segment, self.segment);
        let name = segment_name(start.timeline, start.lsn, self.segment);
        if self.on_source.contains(&name) {
            return Ok(());
        }
        let fetched = self.fetch(start, &name).await?.ok_or_else(|| unavailable(&name))?;
        link_or_copy(fetched, self.settings.wal_stash()?.join(name)).await
    }

    /// Fetches a segment into a temporary file; `None` if neither the source nor the archive has it.
    async fn fetch(&mut self, start: Position, name: &str) -> Result<Option<PathBuf>, Error> {
        let settings = self.settings;
        let end = start.lsn + self.segment;
        let directory = settings.wal_dir().join(FETCHED_WAL);
        let path = directory.join(name);
        // Stream only segments that end by the divergence point. For a later one, the source's file of the
        // same name is incomplete or recycled.
        if end <= self.fork && self.on_source.contains(name) {
            let (receive, _) = settings.receive_wal(self.source, start, end - 1, self.segment, &directory)?;
            receive.watch(&mut self.tracker, self.deadline, |_, _| false).await?.success()?;
            return Ok(Some(path));
        }
        let Some(command) = &settings.restore_command else { return Ok(None) };
        fresh_dir(&directory)?;
        // Pass a relative path, as PostgreSQL does, because `restore_command` may not quote `%p`.
        let relative = Path::new("pg_wal").join(FETCHED_WAL).join(name);
        let deadline = self.deadline.min(Instant::now() + settings.stall);
        let restored = settings.restore_segment(command, name, &relative, self.segment, deadline).await;
        let restored = restored
            .inspect_err(|error| tracing::warn!(%error, name, "could not restore WAL for the rewind"));
        Ok(restored.unwrap_or(false).then_some(path))
    }

    /// The redo point of the last checkpoint that starts in this segment, before the divergence point.
    async fn last_redo(&self, start: Position) -> Result<Option<u64>, Error> {
        /// How many bytes of the next segment are read, to complete a checkpoint record that crosses the
        /// boundary.
        const OVERLAP: u64 = 512;
        let next = start.lsn + self.segment;
        let continues = self.settings.has_segment(start.timeline, next, self.segment)?;
        let end = self.fork.min(if continues { next + OVERLAP } else { next });
        // `pg_waldump` fails at a record that is incomplete within the range.
        let (redo, _) = self.settings.last_redo(start, end, self.segment, self.deadline).await?;
        Ok(redo)
    }
}

impl Settings {
    /// The directory that keeps segments while `pg_rewind` runs.
    pub(crate) fn wal_stash(&self) -> Result<PathBuf, Error> {
        sibling_name(&self.data_dir, REWIND_WAL_SUFFIX).map(|(parent, name)| parent.join(name))
    }

    /// Prepares `pg_receivewal` to fill an emptied `directory` from the segment of `from` to beyond `end`. It resumes after
    /// the last segment it finds, so a dummy segment is created; its path is returned too.
    pub(crate) fn receive_wal(
        &self,
        source: &Upstream,
        from: Position,
        end: u64,
        segment: u64,
        directory: &Path,
    ) -> Result<(Program, PathBuf), Error> {
        fresh_dir(directory)?;
        let seed = directory.join(segment_name(from.timeline, from.lsn.saturating_sub(segment), segment));
        let seeded = File::create(&seed).and_then(|file| file.set_len(segment));
        seeded.map_err(Error::io(format!("create {}", seed.display())))?;
        let receive = self.program("pg_receivewal").arg("-D").arg(directory);
        let receive = receive.args(["--no-loop", "--no-password", "--endpos", &format_lsn(end)]);
        Ok((receive.arg("-d").arg(self.transfer_conninfo("reads WAL", source)), seed))
    }

    /// The redo point of the last checkpoint record in a range, and whether the whole range could be read.
    pub(crate) async fn last_redo(
        &self,
        from: Position,
        end: u64,
        segment: u64,
        deadline: Instant,
    ) -> Result<(Option<u64>, bool), Error> {
        let mut redo = None;
        let dump = self.dump(from, end, segment).arg("--rmgr=XLOG");
        let read = dump.stream_lines(deadline, |line| redo = redo_in(line).or(redo)).await?;
        Ok((redo, read.succeeded))
    }

    /// The history of this data directory, that of the source's `timeline`, and their divergence point.
    pub(crate) async fn compare_histories(
        &self,
        source: &Upstream,
        timeline: u32,
        control: &ControlData,
        deadline: Instant,
    ) -> Result<(TimelineHistory, TimelineHistory, u64), Error> {
        let ours = self.timeline_history(control.checkpoint.timeline)?;
        let theirs = self.history_of(source, timeline, deadline).await?;
        let fork = divergence(&ours, &theirs).ok_or_else(|| {
            Error::Unrewindable("its history does not diverge from the source's".to_owned())
        })?;
        Ok((ours, theirs, fork))
    }
}

/// The position at which either history leaves the last timeline that both share.
fn divergence(ours: &TimelineHistory, theirs: &TimelineHistory) -> Option<u64> {
    let shared = ours.iter().zip(theirs).take_while(|(ours, theirs)| ours == theirs).count();
    [ours, theirs].iter().filter_map(|history| Some(history.values().nth(shared)?.lsn)).min()
}

/// The start of a segment, on the newest timeline of the history that reaches it.
fn segment_start(history: &TimelineHistory, number: u64, segment: u64) -> Position {
    let newest = history.iter().rfind(|(_, fork)| fork.lsn / segment <= number);
    Position { timeline: newest.map_or(1, |(timeline, _)| *timeline), lsn: number * segment }
}

/// The redo point in a checkpoint line of `pg_waldump`.
fn redo_in(line: &str) -> Option<u64> {
    let description = line.split_once("desc: ")?.1.strip_prefix("CHECKPOINT_")?;
    parse_lsn(description.split_once(" redo ")?.1.split(';').next()?)
}

fn unavailable(name: &str) -> Error {
    Error::Unrewindable(format!("WAL segment {name} is neither local, nor on the source, nor in the archive"))
}

fn fresh_dir(path: &Path) -> Result<(), Error> {
    drop(fs::remove_dir_all(path));
    DirBuilder::new().mode(0o700).create(path).map_err(Error::io(format!("create {}", path.display())))
}

async fn link_or_copy(from: PathBuf, to: PathBuf) -> Result<(), Error> {
    let failed = Error::io(format!("copy {} to {}", from.display(), to.display()));
    let done = spawn_blocking(move || {
        File::open(&from)?.sync_all()?;
        fs::hard_link(&from, &to)
            .or_else(|_| fs::copy(&from, &to).and_then(|_| File::open(&to)?.sync_all()))?;
        permissions::apply(&to)
    });
    done.await.unwrap_or_else(|panic| Err(panic.into())).map_err(failed)
}
