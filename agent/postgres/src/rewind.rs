//! Brings a data directory back that has left the elected history: `pg_rewind`, and what it takes before and after.
//!
//! `pg_rewind` compares what was changed since the histories parted, and copies just that. It wants its target at rest
//! in order, so recovery comes first, in single-user mode: with nobody connected, and on the timeline that is there. So
//! it also replays what a standby had received and not replayed yet, and leaves a checkpoint behind it. Without that
//! `pg_rewind` sees neither that such a standby was ahead (hazard C17), nor the last timeline it had followed.
//!
//! What comes from the source is its files, as they are: also its configuration and what describes its copy of the
//! data. None of that stays.

use crate::config::{BASE, OTHERS_IDENT};
use crate::control::{Control, parse_lsn};
use crate::data::{IDENTITY, SIGNAL, UNKEPT, beside, hear_copied};
use crate::files::FileSystems;
use crate::progress::parted;
use crate::retention::Stop;
use crate::retention::remove_all;
use crate::rewind_recovery::RECOVERED;
use crate::rewind_wal::FETCHED;
use crate::{Error, Instant, Position, Postgres, Setup, Upstream, elsewhere, files, leftovers};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::task::spawn_blocking;

/// What users write into a data directory by way of PostgreSQL. `pg_rewind` would bring the source's.
const OWN: [&str; 5] = [BASE, "pg_hba.conf", "postgresql.auto.conf", "pg_ident.conf", OTHERS_IDENT];

/// What else it brings, and describes the source.
const INHERITED: [&str; 7] = [
    IDENTITY,
    RECOVERED,
    UNKEPT,
    "postmaster.pid",
    "postmaster.opts",
    "recovery.signal",
    "primacy-aside.json",
];

/// So much is copied between two looks at whether that is over.
const PIECE: usize = 1 << 20;

impl Postgres {
    /// Kills what a dead agent has left at work on the data directory that is there; a server is left alone. Before this
    /// nothing else may be done with the directory.
    ///
    /// # Errors
    /// If something is left at the deadline.
    pub async fn end_leftovers(&self, by: Instant) -> Result<(), Error> {
        leftovers::kill_tools(&self.settings.data_dir, by).await?;
        leftovers::kill_tools(&self.settings.wal_dir().join(FETCHED), by).await?;
        remove_all(self.settings.wal_stash()?, by).await
    }

    /// Brings the data directory back to the history of a primary that writes this timeline, to be started as a standby.
    /// PostgreSQL is down, in whatever way it went down.
    ///
    /// It `begin`s just before the first byte changes that isn't of its own history; until then nothing is lost whatever
    /// interrupts it.
    ///
    /// Afterwards nothing describes this copy of the data: the identity is to be set anew. WAL that wasn't archived yet
    /// is kept in the folder that [`Postgres::unarchived_dir`] names.
    ///
    /// # Errors
    /// [`Error::Unrewindable`] says that only another copy helps. After any other error the data are still its own, at
    /// most recovered to their end, and it can be tried again. If this is dropped, or its process dies, once it has begun,
    /// nobody knows.
    pub async fn rewind(
        &self,
        source: &Upstream,
        timeline: u32,
        begin: impl FnOnce() -> std::io::Result<()>,
        by: Instant,
    ) -> Result<(), Error> {
        self.end_leftovers(by).await?;
        if self.postmaster().is_some() {
            return Err(Error::Unfit("PostgreSQL runs".to_owned()));
        }
        let settings = &self.settings;
        let mut control = settings.control(by).await?;
        settings.check_target(&control)?;
        settings.write_passfile()?;
        settings.ask_source(source, &control, by).await?;
        settings.rewind_login(source, by).await?;
        self.reserve_slot(source, by).await;
        self.keep_unarchived(by).await?;
        if !control.at_rest {
            self.recover(by).await?;
            control = settings.control(by).await?;
            self.keep_unarchived(by).await?;
        }
        // Recovery may have taken long.
        let before = settings.ask_source(source, &control, by).await?;
        if before.timeline != timeline {
            let other = format!("the source is on timeline {} instead of {timeline}", before.timeline);
            return Err(Error::Unfit(other));
        }
        if before.timeline == control.checkpoint.timeline {
            let same = format!("its source is on timeline {}, too", control.checkpoint.timeline);
            return Err(Error::Unrewindable(same));
        }
        self.collect_wal(source, timeline, &control, by).await?;
        let login = settings.rewind_login(source, by).await?;
        self.warn_of_user_slots();
        let own = settings.own_files()?;
        let places = || elsewhere::places(&settings.data_dir);
        let at_once =
            if files::can_sync_at_once() { Some(FileSystems::open(places()?).await?) } else { None };
        begin().map_err(Error::io("write down that a rewind begins"))?;
        if self.run_pg_rewind(source, &login, &control, by).await? {
            self.unstash_wal(control.segment).await.map_err(in_pieces)?;
            self.fetch_wal(source, before, by).await.map_err(in_pieces)?;
        }
        remove_all(settings.wal_stash().map_err(in_pieces)?, by).await.map_err(in_pieces)?;
        self.make_ours(&own).await.map_err(in_pieces)?;
        match at_once {
            Some(systems) => systems.sync(places().map_err(in_pieces)?).await.map_err(in_pieces),
            None => Ok(()),
        }
    }

    /// Copies WAL that wasn't archived yet: `pg_rewind` would delete it, and nobody else may have it (hazard C08). A
    /// standby wouldn't archive it either, and removes it in time. So it lies beside the data directory, for good.
    pub(crate) async fn keep_unarchived(&self, by: Instant) -> Result<(), Error> {
        let (wal, kept) = (self.settings.wal_dir(), self.unarchived_dir()?);
        clear_unfinished(&kept)?;
        let names = unarchived(&wal.join("archive_status"))?;
        let mut work = self.begin("keep WAL that is not archived");
        for name in names {
            let (from, to) = (wal.join(&name), kept.join(&name));
            // Of one name there is but one content, once it is complete.
            if !files::is_there(&from)? || files::is_there(&to)? {
                continue;
            }
            if Instant::now() >= by {
                return Err(Error::TimedOut(work.what()));
            }
            tracing::warn!(name, kept = %kept.display(), "keeps WAL that is not archived");
            let stop = Stop::default();
            let stopped = stop.flag();
            let copied =
                spawn_blocking(move || copy(&from, &to, &|| stopped() || Instant::now() >= by)).await;
            let bytes = copied.unwrap_or_else(|panic| Err(Error::io("keep WAL")(panic.into())))?;
            let bytes = bytes.ok_or(Error::TimedOut(work.what()))?;
            work.tell(|progress| progress.done_bytes += bytes);
        }
        Ok(())
    }

    /// Where WAL is kept that was not archived before a rewind.
    ///
    /// # Errors
    /// If the data directory is at no place that has anything beside it.
    pub fn unarchived_dir(&self) -> Result<PathBuf, Error> {
        let (parent, name) = beside(&self.settings.data_dir, ".unarchived")?;
        Ok(parent.join(name))
    }

    /// Says whether anything was changed.
    async fn run_pg_rewind(
        &self,
        source: &Upstream,
        login: &str,
        control: &Control,
        by: Instant,
    ) -> Result<bool, Error> {
        let rewind = self.settings.program("pg_rewind").arg("-D").arg(&self.settings.data_dir);
        // It would sync file by file.
        let rewind = rewind.args(files::can_sync_at_once().then_some("--no-sync"));
        let rewind = rewind.args(["--progress", "--no-ensure-shutdown", "--source-server"]);
        let rewind = rewind.arg(login);
        let mut work = self.begin("rewind");
        let (mut reads, mut changes) = (false, false);
        let ended = rewind.watch(&mut work, by, |line, work| {
            reads |= line.contains("reading WAL in target");
            changes |= line.contains("need to copy");
            if let Some(lsn) = parted(line) {
                work.tell(|progress| progress.position = Some(lsn));
            }
            let copied = hear_copied(line, work);
            changes |= copied;
            copied
        });
        match ended.await {
            Ok(ended) if ended.succeeded => Ok(changes),
            Ok(ended) if changes => Err(in_pieces(ended.into_error())),
            // For example, the last connection slot was taken just now.
            Ok(ended) if ended.err.contains("connection to server") => Err(ended.into_error()),
            Ok(ended) => {
                let why = ended.into_error();
                // If the source can still be asked, it isn't the source.
                self.settings.ask_source(source, control, by).await?;
                Err(Error::Unrewindable(why.to_string()))
            }
            // It was killed, and what it said last may not have been read.
            Err(why) if reads => Err(in_pieces(why)),
            Err(why) => Err(why),
        }
    }

    /// Removes what describes the source, and puts back what is ours. The label that `pg_rewind` leaves is needed.
    async fn make_ours(&self, own: &BTreeMap<&str, Vec<u8>>) -> Result<(), Error> {
        let dir = &self.settings.data_dir;
        for inherited in INHERITED {
            files::remove(&dir.join(inherited))?;
        }
        for name in OWN {
            match own.get(name) {
                Some(content) => files::replace(&dir.join(name), content)?,
                None => files::remove(&dir.join(name))?,
            }
        }
        self.write_config().await?;
        files::replace(&dir.join(SIGNAL), b"")
    }
}

impl Setup {
    /// Fails if no rewind can ever bring it back.
    fn check_target(&self, control: &Control) -> Result<(), Error> {
        let not = |why: &str| Err(Error::Unrewindable(why.to_owned()));
        if !control.logs_hints {
            return not("it has run without wal_log_hints, and has no data checksums");
        }
        if !control.full_pages {
            return not("it has run without full_page_writes");
        }
        // Recovery would begin where the label says, which may be of any time (hazard C07).
        if files::is_there(&self.data_dir.join("backup_label"))? {
            return not("it is a copy that was never started");
        }
        Ok(())
    }

    /// What those hold that are there.
    fn own_files(&self) -> Result<BTreeMap<&'static str, Vec<u8>>, Error> {
        let mut own = BTreeMap::new();
        for name in OWN {
            match fs::read(self.data_dir.join(name)) {
                Ok(content) => drop(own.insert(name, content)),
                Err(why) if why.kind() == ErrorKind::NotFound => {}
                Err(why) => return Err(Error::Io { what: format!("read {name}"), why }),
            }
        }
        Ok(own)
    }

    /// Where the WAL of the source ends. Fails unless this directory can be rewound from it now.
    async fn ask_source(&self, source: &Upstream, own: &Control, by: Instant) -> Result<Position, Error> {
        let question = "SELECT pg_is_in_recovery(), (SELECT system_identifier FROM pg_control_system()), \
             (SELECT timeline_id FROM pg_control_checkpoint()), \
             CASE WHEN pg_is_in_recovery() THEN '' ELSE substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) END, \
             CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_current_wal_flush_lsn() END";
        let said = self.query(source, question, by).await?;
        judge(&said, own)
    }
}

/// What the source says of itself: a line of fields. The end of its WAL, if it may be rewound from.
fn judge(said: &str, own: &Control) -> Result<Position, Error> {
    let unfit = |why: &str| Error::Unfit(format!("can't be rewound from there: {why}"));
    let fields: Vec<&str> = said.trim().split('|').collect();
    let [in_recovery, system_id, checkpoint, timeline, lsn] = fields[..] else {
        return Err(unfit("it says something unknown about itself"));
    };
    if in_recovery != "f" {
        return Err(unfit("it is in recovery"));
    }
    if system_id.parse::<i64>().ok().map(i64::cast_unsigned) != Some(own.system_id) {
        return Err(unfit(&format!("its system identifier is {system_id}, not {}", own.system_id)));
    }
    let timeline = u32::from_str_radix(timeline, 16).ok();
    let position = timeline.zip(parse_lsn(lsn)).map(|(timeline, lsn)| Position { timeline, lsn });
    let position = position.ok_or_else(|| unfit("it says something unknown about itself"))?;
    if checkpoint.parse() != Ok(position.timeline) {
        return Err(unfit(&format!("it has no checkpoint on timeline {} yet", position.timeline)));
    }
    Ok(position)
}

/// From where it has begun to change files, it isn't whole before the end.
fn in_pieces(why: Error) -> Error {
    Error::Unrewindable(format!("{INTERRUPTED}: {why}"))
}

const INTERRUPTED: &str = "it was begun and not finished";

impl Error {
    /// Whether a rewind failed after it may have changed files. After any other failure the data directory is intact.
    pub fn is_interrupted_rewind(&self) -> bool {
        matches!(self, Error::Unrewindable(why) if why.starts_with(INTERRUPTED))
    }
}

/// What the archiver still has to archive, in order.
fn unarchived(status: &Path) -> Result<Vec<String>, Error> {
    let failed = || Error::io(format!("read {}", status.display()));
    let mut names = Vec::new();
    let entries = match fs::read_dir(status) {
        // Backups leave it out, and PostgreSQL makes it at its next start.
        Err(none) if none.kind() == ErrorKind::NotFound => return Ok(names),
        entries => entries.map_err(failed())?,
    };
    for entry in entries {
        let name = entry.map_err(failed())?.file_name();
        names.extend(name.to_str().and_then(|name| name.strip_suffix(".ready")).map(str::to_owned));
    }
    names.sort();
    Ok(names)
}

/// What is copied has a name of this kind until it is whole.
const UNFINISHED: &str = ".primacy-new";

/// Copies a file durably, as a whole or not at all, into a folder that is made if need be. None once it is over.
fn copy(from: &Path, to: &Path, is_over: &impl Fn() -> bool) -> Result<Option<u64>, Error> {
    /// So that no two have the same name: one whose order was dropped may not have noticed yet.
    static COPIES: AtomicU64 = AtomicU64::new(0);
    let failed = || Error::io(format!("copy {} to {}", from.display(), to.display()));
    let folder = to.parent().unwrap_or(Path::new("/"));
    DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(failed())?;
    let number = COPIES.fetch_add(1, Ordering::Relaxed);
    let name = to.file_name().unwrap_or_default().to_string_lossy();
    let beside = folder.join(format!("{name}.{}-{number}{UNFINISHED}", std::process::id()));
    let bytes = copy_bytes(from, &beside, is_over).map_err(failed())?;
    if bytes.is_none() {
        files::remove(&beside)?;
        return Ok(None);
    }
    fs::rename(&beside, to).map_err(failed())?;
    files::sync_parent(to)?;
    files::sync_parent(folder)?;
    Ok(bytes)
}

fn copy_bytes(from: &Path, to: &Path, is_over: &impl Fn() -> bool) -> io::Result<Option<u64>> {
    let mut source = File::open(from)?;
    let mut target = File::options().write(true).create_new(true).mode(0o600).open(to)?;
    let (mut piece, mut bytes) = (vec![0; PIECE], 0);
    loop {
        let read = source.read(&mut piece)?;
        if read == 0 {
            target.sync_all()?;
            return Ok(Some(bytes));
        }
        target.write_all(&piece[..read])?;
        bytes += read as u64;
        if is_over() {
            return Ok(None);
        }
    }
}

/// Removes what was being copied when an agent died, or an order was dropped.
fn clear_unfinished(folder: &Path) -> Result<(), Error> {
    let entries = match fs::read_dir(folder) {
        Err(none) if none.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(Error::io(format!("read {}", folder.display())))?,
    };
    for entry in entries.flatten() {
        if entry.file_name().to_string_lossy().ends_with(UNFINISHED) {
            files::remove(&entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    fn scratch(test: &str) -> PathBuf {
        let folder = std::env::temp_dir().join(format!("primacy-rewind-{}-{test}", std::process::id()));
        fs::create_dir_all(folder.join("kept")).unwrap();
        folder
    }

    fn names(folder: &Path) -> Vec<String> {
        fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn a_copy_whose_order_was_dropped_is_in_no_other_s_way() {
        let folder = scratch("two");
        let (from, to) = (folder.join("wal"), folder.join("kept/wal"));
        let content: Vec<u8> = (0..3 * PIECE).map(|at| (at / 7) as u8).collect();
        fs::write(&from, &content).unwrap();
        // The next order's begins and ends while the first is half way.
        let second = Cell::new(false);
        let first = copy(&from, &to, &|| {
            if !second.replace(true) {
                assert_eq!(copy(&from, &to, &|| false).unwrap(), Some(content.len() as u64));
            }
            false
        });
        assert_eq!(first.unwrap(), Some(content.len() as u64));
        assert_eq!(fs::read(&to).unwrap(), content);
        assert_eq!(names(&folder.join("kept")), ["wal"]);
        fs::remove_dir_all(folder).unwrap();
    }

    #[test]
    fn what_is_not_whole_has_no_name_of_wal_and_goes_before_the_next_rewind() {
        let folder = scratch("over");
        let (from, kept) = (folder.join("wal"), folder.join("kept"));
        fs::write(&from, vec![1; 2 * PIECE]).unwrap();
        assert_eq!(copy(&from, &kept.join("wal"), &|| true).unwrap(), None);
        assert_eq!(names(&kept), Vec::<String>::new());
        // One whose agent was killed.
        fs::write(kept.join(format!("wal.1-2{UNFINISHED}")), "half").unwrap();
        fs::write(kept.join("00000001000000000000000A"), "whole").unwrap();
        clear_unfinished(&kept).unwrap();
        assert_eq!(names(&kept), ["00000001000000000000000A"]);
        clear_unfinished(&folder.join("none")).unwrap();
        fs::remove_dir_all(folder).unwrap();
    }
}
