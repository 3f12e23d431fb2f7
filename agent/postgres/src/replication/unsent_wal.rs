//! Copies the end of a crashed primary's WAL into the segments of a standby, as its WAL receiver would have.

use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, segment_name};
use crate::names::SOURCES_CONF;
use crate::util::files;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use primacy_os::spawn_blocking;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use tokio::time::Instant;

/// A range of WAL that is durable on the primary, so that crash recovery keeps it too.
#[derive(Clone, Serialize, Deserialize)]
pub struct UnsentWal {
    /// The timeline.
    pub timeline: u32,
    lsn: u64,
    segment_size: u64,
    /// In Base64.
    bytes: String,
}

impl Postgres {
    /// Reads the WAL of a stopped server from `lsn` to `end`, which must be the end of a record.
    ///
    /// # Errors
    /// If that is more than [`UnsentWal::BYTES_MAX`], or a segment cannot be synced and read.
    pub async fn unsent_wal(&self, lsn: u64, end: Position, deadline: Instant) -> Result<UnsentWal, Error> {
        let segment_size = self.setup().control(deadline).await?.segment;
        let dir = self.setup().wal_dir();
        let length = usize::try_from(end.lsn.saturating_sub(lsn)).unwrap_or(usize::MAX);
        if length > UnsentWal::BYTES_MAX {
            return Err(Error::Unfit(format!("the standby is {length} bytes behind")));
        }
        let read = move || {
            let wal = UnsentWal { timeline: end.timeline, lsn, segment_size, bytes: String::new() };
            let mut bytes = vec![0; length];
            for (file, offset, range) in wal.open(&dir, length)? {
                file.sync_data()?;
                file.read_exact_at(&mut bytes[range], offset)?;
            }
            io::Result::Ok(UnsentWal { bytes: BASE64_STANDARD.encode(bytes), ..wal })
        };
        spawn_blocking(read).await.unwrap_or_else(|panic| Err(panic.into())).map_err(Error::io("read WAL"))
    }
}

impl UnsentWal {
    /// The most WAL that is held in memory and sent to one standby.
    pub const BYTES_MAX: usize = 4 << 20;

    /// Writes the WAL durably to a standby that has all earlier WAL, if `follows_sender` holds and streaming is configured. That
    /// happens in turn with [`Postgres::stop_wal_sources`], so nothing arrives after it.
    ///
    /// # Errors
    /// If a condition does not hold, or a segment does not exist yet or cannot be written.
    pub async fn write(
        self,
        data_dir: PathBuf,
        follows_sender: impl FnOnce() -> bool + Send + 'static,
    ) -> Result<(), Error> {
        files::off_thread(move || {
            let sources = files::read(&data_dir.join(SOURCES_CONF))?.unwrap_or_default();
            let conninfo = sources.lines().find_map(|line| line.strip_prefix("primary_conninfo = "));
            if conninfo.is_none_or(|it| it == "''") || !follows_sender() {
                return Err(Error::Unfit("this member does not receive that leader's WAL".to_owned()));
            }
            self.write_segments(&data_dir.join("pg_wal")).map_err(Error::io("write WAL"))
        })
        .await
    }

    fn write_segments(&self, dir: &Path) -> io::Result<()> {
        let bytes = BASE64_STANDARD.decode(&self.bytes).map_err(io::Error::other)?;
        for (file, offset, range) in self.open(dir, bytes.len())? {
            file.write_all_at(&bytes[range], offset)?;
            file.sync_data()?;
        }
        Ok(())
    }

    /// The segments with the first `length` bytes, each with the offset in the file and the range of those bytes. No segment is
    /// created, because PostgreSQL may be about to recycle a file under the same name.
    fn open(&self, dir: &Path, length: usize) -> io::Result<Vec<(File, u64, Range<usize>)>> {
        let size = self.segment_size;
        let mut done = 0;
        let mut parts = Vec::new();
        let invalid = || io::Error::other("the position or the segment size is wrong");
        while done < length {
            let lsn = self
                .lsn
                .checked_add(done as u64)
                .filter(|_| (1..=1 << 30).contains(&size))
                .ok_or_else(invalid)?;
            let file = File::options().read(true).write(true).open(dir.join(segment_name(
                self.timeline,
                lsn,
                size,
            )))?;
            if file.metadata()?.len() != size {
                return Err(invalid());
            }
            let end = length.min(done + usize::try_from(size - lsn % size).map_err(io::Error::other)?);
            parts.push((file, lsn % size, done..end));
            done = end;
        }
        Ok(parts)
    }
}
