//! Inspects a data directory while PostgreSQL is not running, and reads and writes its identity file.

use crate::datadir::backup::{is_unidentified_backup, mark_identified};
use crate::datadir::orphans::kill_rewind_tools;
use crate::datadir::timelines::TimelineHistory;
use crate::datadir::transit::{finish_move, is_vacant, transit_dir};
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::Position;
use crate::names::IDENTITY;
use crate::util::files;
use serde_json::Value;
use std::io::ErrorKind;
use std::path::Path;
use std::{fmt, fs};
use tokio::time::Instant;

/// The state of the path of the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataDirState {
    /// The path does not exist, or is a directory that is empty except for the files kept from a replaced data directory.
    Absent,
    /// Files that the agent must not touch.
    Foreign(ForeignData),
    /// A data directory whose `PG_VERSION` or `pg_control` is missing or damaged, with a description of the problem.
    Incomplete(String),
    /// A complete data directory.
    Present(DataDirInfo),
}

/// Why the agent must not touch the files at the path of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignData {
    /// They are not a PostgreSQL data directory.
    NotPostgres,
    /// They belong to another major version of PostgreSQL.
    OtherVersion,
}

impl fmt::Display for ForeignData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ForeignData::NotPostgres => {
                "the directory is not empty and is not a PostgreSQL data directory: move the files away, or change \
                 postgresql.data_dir. Nothing was modified"
            }
            ForeignData::OtherVersion => {
                "the data directory is from another major version than the binaries in postgresql.bin_dir: point \
                 bin_dir at the matching version, or upgrade the data. Nothing was modified"
            }
        })
    }
}

/// The state of a complete data directory on which no server runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataDirInfo {
    /// The system identifier.
    pub system_id: u64,
    /// The end of the last complete WAL record.
    pub position: Position,
    /// The server was shut down cleanly.
    pub clean: bool,
    /// The directory is a standby's: it has `standby.signal` or the marker that temporarily replaces that file, or it is a
    /// restored base backup.
    pub signal: bool,
    /// The history of the position's timeline.
    pub forks: TimelineHistory,
}

impl Postgres {
    /// Inspects the data directory, after finishing an interrupted move. Neither PostgreSQL nor another operation may be
    /// running.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub async fn inspect(&self, deadline: Instant) -> Result<DataDirState, Error> {
        let dir = &self.setup().data_dir;
        if transit_dir(dir).is_dir() {
            kill_rewind_tools(&transit_dir(dir), deadline).await?;
            finish_move(dir)?;
        }
        if is_vacant(dir)? {
            return Ok(DataDirState::Absent);
        }
        let Some(version) = version_of(dir)? else {
            return Ok(match self.setup().has_own_remains() {
                true => DataDirState::Incomplete("PG_VERSION is missing".to_owned()),
                false => DataDirState::Foreign(ForeignData::NotPostgres),
            });
        };
        if !files::exists(&self.setup().control_path())? {
            return Ok(DataDirState::Incomplete("global/pg_control is missing".to_owned()));
        }
        if version != self.binaries.major(deadline).await? {
            return Ok(DataDirState::Foreign(ForeignData::OtherVersion));
        }
        let control = match self.setup().intact_control(deadline).await? {
            Ok(control) => control,
            Err(damage) => return Ok(DataDirState::Incomplete(format!("pg_control is damaged: {damage}"))),
        };
        let position = self.setup().wal_end(&control, deadline).await?;
        let signal = self.setup().is_standby()? || is_unidentified_backup(dir);
        Ok(DataDirState::Present(DataDirInfo {
            system_id: control.system_id,
            position,
            // A shutdown that has interrupted crash recovery leaves the state of a cleanly stopped standby.
            clean: control.clean_primary || control.clean && signal,
            signal,
            forks: self.setup().timeline_history(position.timeline)?,
        }))
    }

    /// The LSN at which crash recovery would start.
    ///
    /// # Errors
    /// If `pg_control` cannot be read.
    pub async fn redo_lsn(&self, deadline: Instant) -> Result<u64, Error> {
        Ok(self.setup().control(deadline).await?.redo.lsn)
    }

    /// The contents of the identity file; `None` if it is missing or unreadable.
    pub fn identity(&self) -> Option<Value> {
        self.setup().identity()
    }

    /// Writes the identity file durably.
    ///
    /// # Errors
    /// As [`primacy_os::files::replace`].
    pub async fn set_identity(&self, identity: &Value) -> Result<(), Error> {
        files::persist(self.setup().data_dir.join(IDENTITY), identity.to_string().into_bytes()).await?;
        mark_identified(&self.setup().data_dir)
    }
}

/// The contents of `PG_VERSION`; `None` if the file is missing or empty, which means that `dir` is no data
/// directory.
fn version_of(dir: &Path) -> Result<Option<String>, Error> {
    let path = dir.join("PG_VERSION");
    match fs::read(&path) {
        Ok(bytes) => {
            Ok(Some(String::from_utf8_lossy(&bytes).trim().to_owned()).filter(|output| !output.is_empty()))
        }
        Err(why) if matches!(why.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(why) => Err(Error::Io { what: format!("read {}", path.display()), why }),
    }
}
