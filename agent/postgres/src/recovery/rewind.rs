//! Rewinds a diverged data directory with `pg_rewind`.
//!
//! `pg_rewind` copies only what has changed since the divergence point. It needs a cleanly shut down target,
//! so crash recovery runs first, in single-user mode: without clients, and on the existing timeline. That
//! also replays WAL that a standby had received but not applied, and writes a checkpoint. Otherwise
//! `pg_rewind` would see neither that such a standby was ahead of the source, nor the last timeline that it
//! had followed. It is skipped if a standby's own shutdown has already recorded all of this, as on a former
//! primary that has recovered in standby mode.
//!
//! `pg_rewind` sees neither the [host's files](crate::datadir::kept) on this side, nor [those of the source](super::relay).
//! It copies the source's identity file and markers, which are removed afterwards.

use crate::datadir::control::ControlData;
use crate::datadir::external::storage_dirs;
use crate::datadir::orphans::{kill_restore_programs, kill_rewind_tools};
use crate::datadir::transit::{Transit, finish_move, is_indivisible, remove_copied_work_dirs, transit_dir};
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, parse_lsn};
use crate::names::{FETCHED_WAL, IDENTITY, INNER_MANIFEST, RECOVERED, SPOOL_PENDING, STANDBY_SIGNAL};
use crate::recovery::relay::Relay;
use crate::replication::remote::SOURCE_STATE;
use crate::settings::{Settings, Upstream};
use crate::util::dirs::remove_all;
use crate::util::files;
use crate::util::progress::{divergence_lsn, track_copy_progress};
use crate::util::syncfs::{FileSystems, syncfs_is_reliable};
use std::convert::Infallible;
use tokio::time::Instant;

/// Files that `pg_rewind` copies from the source and that describe only the source.
const SOURCE_ONLY_FILES: [&str; 7] = [
    IDENTITY,
    RECOVERED,
    SPOOL_PENDING,
    "postmaster.pid",
    "postmaster.opts",
    "recovery.signal",
    INNER_MANIFEST,
];

impl Postgres {
    /// Kills the processes of a rewind that a crashed agent has left running, and removes its temporary WAL.
    /// A server is not affected. Call it before any other use of the data directory.
    ///
    /// # Errors
    /// If a process is still running at the deadline.
    pub async fn kill_orphans(&self, deadline: Instant) -> Result<(), Error> {
        kill_restore_programs(&self.setup().data_dir, deadline).await?;
        kill_rewind_tools(&self.setup().data_dir, deadline).await?;
        kill_rewind_tools(&transit_dir(&self.setup().data_dir), deadline).await?;
        finish_move(&self.setup().data_dir)?;
        kill_rewind_tools(&self.setup().wal_dir().join(FETCHED_WAL), deadline).await?;
        remove_all(self.setup().wal_stash()?, deadline).await
    }

    /// Rewinds the data directory to the history of `source`, a primary on `timeline`, so that it can start
    /// as a standby. PostgreSQL must be down; it may have crashed.
    ///
    /// `begin` is called just before the first destructive change. An interruption before that loses nothing.
    ///
    /// Afterwards the directory has no identity file, and the caller must write one. Unarchived WAL is kept
    /// in [`Postgres::unarchived_dir`].
    ///
    /// # Errors
    /// [`Error::Unrewindable`] means that a re-clone is needed. After any other error the data is intact, at
    /// most recovered to the end of its WAL, and the rewind can be retried. If the future is dropped or the
    /// process dies after `begin`, the state is unknown.
    pub async fn rewind(
        &self,
        source: &Upstream,
        timeline: u32,
        begin: impl FnOnce() -> std::io::Result<()>,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.rewind_with(source, timeline, true, begin, deadline).await
    }

    /// Like [`rewind`](Postgres::rewind), to a primary of another cluster, on which no slot is created.
    ///
    /// # Errors
    /// As for [`rewind`](Postgres::rewind).
    pub async fn rewind_to_remote(
        &self,
        source: &Upstream,
        timeline: u32,
        begin: impl FnOnce() -> std::io::Result<()>,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.rewind_with(source, timeline, false, begin, deadline).await
    }

    async fn rewind_with(
        &self,
        source: &Upstream,
        timeline: u32,
        use_slot: bool,
        begin: impl FnOnce() -> std::io::Result<()>,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.kill_orphans(deadline).await?;
        if self.postmaster.pid().is_some() {
            return Err(Error::Unfit("cannot rewind while PostgreSQL is running".to_owned()));
        }
        let settings = self.setup();
        let mut control = settings.control(deadline).await?;
        settings.check_target(&control)?;
        settings.write_passfile()?;
        settings.check_source(source, &control, deadline).await?;
        settings.rewind_login(source, deadline).await?;
        if use_slot {
            self.reserve_slot(source, deadline).await;
        }
        self.spool_unarchived(deadline).await?;
        if self.setup().needs_recovery(source, timeline, &control, deadline).await {
            self.recover(deadline).await?;
            control = settings.control(deadline).await?;
            self.spool_unarchived(deadline).await?;
        }
        // Check the source again, because recovery may have taken a long time.
        let before = settings.check_source(source, &control, deadline).await?;
        if before.timeline != timeline {
            let other = format!("the source is on timeline {} instead of {timeline}", before.timeline);
            return Err(Error::Unfit(other));
        }
        if before.timeline == control.checkpoint.timeline {
            let same = format!("the source is on the same timeline, {}", control.checkpoint.timeline);
            return Err(Error::Unrewindable(same));
        }
        self.collect_wal(source, timeline, &control, deadline).await?;
        let login = settings.rewind_login(source, deadline).await?;
        let options = self.usable_rewind_options(deadline).await?;
        self.slots.warn_of_user_slots();
        let relay = settings.relay(source, &login, deadline).await?;
        let locations = || storage_dirs(&settings.data_dir);
        let file_systems =
            if syncfs_is_reliable() { Some(FileSystems::open(locations()?).await?) } else { None };
        begin().map_err(Error::io("record the start of the rewind"))?;
        if self.run_pg_rewind(source, (&login, relay), &options, &control, deadline).await? {
            self.setup().unstash_wal(control.segment).await.map_err(interrupted)?;
            self.fetch_wal(source, before, deadline).await.map_err(interrupted)?;
        }
        remove_all(settings.wal_stash().map_err(interrupted)?, deadline).await.map_err(interrupted)?;
        self.remove_source_files().await.map_err(interrupted)?;
        match file_systems {
            Some(systems) => systems.sync(locations().map_err(interrupted)?).await.map_err(interrupted),
            None => Ok(()),
        }
    }

    /// Runs `pg_rewind`, and returns whether it changed any file.
    async fn run_pg_rewind(
        &self,
        source: &Upstream,
        (login, mut relay): (&str, Option<Relay>),
        options: &[String],
        control: &ControlData,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let data_dir = &self.setup().data_dir;
        let transit = Transit::for_rewind(data_dir)?;
        let rewind = self.setup().program("pg_rewind").arg("-D").arg(&transit.path);
        // `pg_rewind` syncs file by file, which is slower than the `syncfs` that follows.
        let rewind = rewind.args(syncfs_is_reliable().then_some("--no-sync"));
        let rewind = rewind.args(["--progress", "--no-ensure-shutdown", "--source-server"]);
        let rewind = rewind.arg(relay.as_ref().map_or_else(|| login.to_owned(), Relay::login)).args(options);
        let mut tracker = self.track("rewind");
        let mut reads = false;
        let mut changes = false;
        let mut failure = None;
        let ended = rewind.watch(&mut tracker, deadline, |line, tracker| {
            reads |= line.contains("reading WAL in target");
            changes |= line.contains("need to copy");
            if let Some(lsn) = divergence_lsn(line) {
                tracker.update(|progress| progress.position = Some(lsn));
            }
            let copied = track_copy_progress(line, tracker);
            changes |= copied;
            if !copied && !line.is_empty() && options.iter().any(|option| option == "--debug") {
                tracing::info!("{line}");
            }
            copied
        });
        let relayed = async {
            if let Some(relay) = &mut relay
                && let Err(error) = relay.serve().await
            {
                failure = Some(error);
            }
            std::future::pending::<Infallible>().await
        };
        let ended = tokio::select! {
            biased;
            never = relayed => match never {},
            ended = ended => ended,
        };
        let ended = ended.map(|ended| ended.with_cause(failure));
        drop(transit);
        if let Err(why) = finish_move(data_dir).and_then(|()| remove_copied_work_dirs(data_dir)) {
            return Err(if reads || changes { interrupted(why) } else { why });
        }
        match ended {
            Ok(ended) if ended.succeeded => Ok(changes),
            Ok(ended) if changes => Err(interrupted(ended.into_error())),
            // The connection failed, for example because the last connection slot was just taken. A retry may
            // succeed.
            Ok(ended) if ended.err.contains("connection to server") => Err(ended.into_error()),
            Ok(ended) => {
                let why = ended.into_error();
                // If the source is still usable, the cause lies in this data directory.
                self.setup().check_source(source, control, deadline).await?;
                Err(Error::Unrewindable(why.to_string()))
            }
            // `pg_rewind` was killed, possibly after it had begun to copy: its last output may not have been
            // read.
            Err(why) if reads => Err(interrupted(why)),
            Err(why) => Err(why),
        }
    }

    /// Removes the files that describe the source, and rewrites the generated ones. `backup_label` stays: recovery needs it.
    async fn remove_source_files(&self) -> Result<(), Error> {
        let dir = &self.setup().data_dir;
        for inherited in SOURCE_ONLY_FILES {
            files::remove(&dir.join(inherited))?;
        }
        self.write_config().await?;
        files::replace(&dir.join(STANDBY_SIGNAL), b"")
    }
}

impl Settings {
    /// Fails if the data directory can never be rewound.
    fn check_target(&self, control: &ControlData) -> Result<(), Error> {
        let not = |why: &str| Err(Error::Unrewindable(why.to_owned()));
        if !control.logs_hints {
            return not("the server ran without wal_log_hints and without data checksums");
        }
        if !control.full_pages {
            return not("the server ran without full_page_writes");
        }
        if is_indivisible(&self.data_dir) {
            return not("it is a subvolume, so the database cannot be moved away from the host's files");
        }
        // Recovery would start at the position in `backup_label`, which can be arbitrarily old.
        if files::exists(&self.data_dir.join("backup_label"))? {
            return not("it is a base backup that was never started");
        }
        Ok(())
    }

    /// Returns the end of the source's WAL. Fails unless the source is currently usable for a rewind of this
    /// data directory.
    async fn check_source(
        &self,
        source: &Upstream,
        own: &ControlData,
        deadline: Instant,
    ) -> Result<Position, Error> {
        let output = self.query(source, SOURCE_STATE, deadline).await?;
        check_source_state(&output, own)
    }
}

/// Checks the result row of [`SOURCE_STATE`]. Returns the end of the source's WAL if the source is usable for
/// a rewind.
fn check_source_state(output: &str, own: &ControlData) -> Result<Position, Error> {
    let unfit = |why: &str| Error::Unfit(format!("cannot rewind from this source: {why}"));
    let fields: Vec<&str> = output.trim().split('|').collect();
    let [in_recovery, system_id, checkpoint, timeline, lsn] = fields[..] else {
        return Err(unfit("its status could not be parsed"));
    };
    if in_recovery != "f" {
        return Err(unfit("it is in recovery"));
    }
    if system_id.parse::<i64>().ok().map(i64::cast_unsigned) != Some(own.system_id) {
        return Err(unfit(&format!("its system identifier is {system_id}, not {}", own.system_id)));
    }
    let timeline = u32::from_str_radix(timeline, 16).ok();
    let position = timeline.zip(parse_lsn(lsn)).map(|(timeline, lsn)| Position { timeline, lsn });
    let position = position.ok_or_else(|| unfit("its status could not be parsed"))?;
    if checkpoint.parse() != Ok(position.timeline) {
        return Err(unfit(&format!("it has no checkpoint on timeline {} yet", position.timeline)));
    }
    Ok(position)
}

/// Wraps an error that occurred after files were changed, which leaves the data directory unusable.
fn interrupted(why: Error) -> Error {
    Error::Unrewindable(format!("{INTERRUPTED}: {why}"))
}

const INTERRUPTED: &str = "the rewind was interrupted";

impl Error {
    /// Whether a rewind failed after it may have changed files. After any other failure the data directory is intact.
    pub fn is_interrupted_rewind(&self) -> bool {
        matches!(self, Error::Unrewindable(why) if why.starts_with(INTERRUPTED))
    }
}
