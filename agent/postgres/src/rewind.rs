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
use crate::data::{IDENTITY, SIGNAL, UNKEPT, hear_copied};
use crate::files::FileSystems;
use crate::progress::parted;
use crate::retention::remove_all;
use crate::rewind_recovery::RECOVERED;
use crate::rewind_wal::FETCHED;
use crate::{Error, Instant, Position, Postgres, Setup, Upstream, elsewhere, files, leftovers};
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;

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

/// The query whose result [`judge`] checks.
pub(crate) const SOURCE_STATE: &str = "SELECT pg_is_in_recovery(), (SELECT system_identifier FROM pg_control_system()), \
    (SELECT timeline_id FROM pg_control_checkpoint()), \
    CASE WHEN pg_is_in_recovery() THEN '' ELSE substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) END, \
    CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_current_wal_flush_lsn() END";

impl Postgres {
    /// Kills what a dead agent has left at work on the data directory that is there; a server is left alone. Before this
    /// nothing else may be done with the directory.
    ///
    /// # Errors
    /// If something is left at the deadline.
    pub async fn kill_orphans(&self, by: Instant) -> Result<(), Error> {
        leftovers::kill_tools(&self.setup().data_dir, by).await?;
        leftovers::kill_tools(&self.setup().wal_dir().join(FETCHED), by).await?;
        remove_all(self.setup().wal_stash()?, by).await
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
        self.kill_orphans(by).await?;
        if self.postmaster_pid().is_some() {
            return Err(Error::Unfit("PostgreSQL runs".to_owned()));
        }
        let settings = self.setup();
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

    /// Says whether anything was changed.
    async fn run_pg_rewind(
        &self,
        source: &Upstream,
        login: &str,
        control: &Control,
        by: Instant,
    ) -> Result<bool, Error> {
        let rewind = self.setup().program("pg_rewind").arg("-D").arg(&self.setup().data_dir);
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
                self.setup().ask_source(source, control, by).await?;
                Err(Error::Unrewindable(why.to_string()))
            }
            // It was killed, and what it said last may not have been read.
            Err(why) if reads => Err(in_pieces(why)),
            Err(why) => Err(why),
        }
    }

    /// Removes what describes the source, and puts back what is ours. The label that `pg_rewind` leaves is needed.
    async fn make_ours(&self, own: &BTreeMap<&str, Vec<u8>>) -> Result<(), Error> {
        let dir = &self.setup().data_dir;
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
        let said = self.query(source, SOURCE_STATE, by).await?;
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
