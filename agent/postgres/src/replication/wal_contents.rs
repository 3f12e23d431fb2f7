//! Reads the WAL of this server and of another one, to tell two timelines with the same number and switch point apart.

use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, segment_name, segment_suffix};
use crate::settings::Upstream;
use crate::util::files;
use crate::util::quoting::literal;
use primacy_os::spawn_blocking;
use std::fs;
use tokio::time::Instant;

const PAGE: usize = 8192;

/// In the run directory: a temporary directory for the segment that is compared.
const COMPARED_WAL: &str = "compared.wal";

/// A segment in `pg_wal`.
#[derive(Debug)]
pub struct LocalSegment {
    bytes: Vec<u8>,
    /// The number of leading bytes that are WAL before the requested position.
    written: usize,
}

impl LocalSegment {
    /// Whether the segment file `other` has the same WAL up to the requested position.
    pub fn is_continued_by(&self, other: &[u8]) -> bool {
        other.starts_with(&self.bytes[..self.written])
    }

    /// Whether `other` is a copy of the whole file.
    pub fn equals(&self, other: &[u8]) -> bool {
        self.bytes == other
    }
}

impl Postgres {
    /// The local segment with the WAL just before `end`, from the file of any of these timelines; `None` if there is none.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub async fn local_segment(
        &self,
        end: u64,
        timelines: Vec<u32>,
        deadline: Instant,
    ) -> Result<Option<LocalSegment>, Error> {
        let segment = self.setup().control(deadline).await?.segment;
        let dir = self.setup().wal_dir();
        let start = end.saturating_sub(1) / segment * segment;
        let read = move || {
            let mut longest: Option<LocalSegment> = None;
            for timeline in timelines {
                let bytes = files::read_bytes(&dir.join(segment_name(timeline, start, segment)))?;
                let written = written_length(&bytes, start, end);
                if written > longest.as_ref().map_or(0, |known| known.written) {
                    longest = Some(LocalSegment { bytes, written });
                }
            }
            Ok(longest)
        };
        spawn_blocking(read).await.unwrap_or_else(|panic| Err(Error::io("read WAL")(panic.into())))
    }

    /// The segment of `source` with the WAL just before `end`, which it must have written; `None` if it has removed that.
    ///
    /// # Errors
    /// If the source cannot be read over a replication connection.
    pub async fn source_segment(
        &self,
        source: &Upstream,
        end: Position,
        deadline: Instant,
    ) -> Result<Option<Vec<u8>>, Error> {
        let settings = self.setup();
        let last = Position { lsn: end.lsn.saturating_sub(1), ..end };
        let segment = settings.control(deadline).await?.segment;
        let dir = settings.run_dir.join(COMPARED_WAL);
        let lock = self.lock_fetched_wal(deadline).await?;
        let (receive, _) = settings.receive_wal(source, last, last.lsn, segment, &dir)?;
        let ended = receive.arg("--no-sync").finish(deadline).await;
        let name = segment_name(last.timeline, last.lsn, segment);
        let read = move || {
            let bytes = fs::read(dir.join(&name)).or_else(|_| fs::read(dir.join(name + ".partial")));
            drop(fs::remove_dir_all(dir));
            drop(lock);
            bytes
        };
        let bytes = spawn_blocking(read).await.unwrap_or_else(|panic| Err(panic.into()));
        let ended = ended?;
        // The server's message may be translated, but only the one for a missing segment names the file.
        let suffix = segment_suffix(last.lsn, segment);
        if ended.err.lines().any(|line| line.contains("replication stream") && line.contains(&suffix)) {
            return Ok(None);
        }
        ended.success()?;
        bytes.map(Some).map_err(Error::io("read the WAL that pg_receivewal has received"))
    }

    /// The epoch and nonce that the newest [marker](Postgres::write_epoch_marker) in the data has, on `source` or else on this
    /// server. `None` if there is no marker, or the server accepts no SQL session.
    pub async fn epoch_marker(&self, source: Option<&Upstream>, deadline: Instant) -> Option<(u32, u64)> {
        let query = format!(
            "SELECT max(setting) FROM pg_db_role_setting JOIN pg_roles ON oid = setrole, unnest(setconfig) setting \
             WHERE rolname = {} AND setdatabase = 0 AND setting LIKE 'primacy.epoch=%'",
            literal(&self.setup().superuser.name)
        );
        let setting = match source {
            Some(source) => self.setup().query(source, &query, deadline).await,
            None => self.sql.value("read the epoch marker", &query, self.sql.brief_deadline(deadline)).await,
        };
        let setting = setting.ok()?;
        let (epoch, nonce) = setting.split_once('=')?.1.split_once(':')?;
        epoch.parse().ok().zip(nonce.parse().ok())
    }

    /// Whether the local WAL has a shutdown checkpoint that ends at `end`.
    ///
    /// # Errors
    /// If the WAL cannot be read.
    pub async fn has_shutdown_before(&self, end: u64, deadline: Instant) -> Result<bool, Error> {
        let settings = self.setup();
        let segment = self.setup().control(deadline).await?.segment;
        let timeline = settings.timeline_at(end, segment)?;
        // A checkpoint record is shorter than this, also with a page header inside it.
        let from = Position { timeline, lsn: end.saturating_sub(256) };
        let within = Position { lsn: from.lsn.max(end.saturating_sub(1) / segment * segment), ..from };
        for from in [within, from] {
            let printed = settings.dump(from, end, segment).finish(deadline).await?.out;
            if printed.lines().next_back().is_some_and(|line| line.contains("CHECKPOINT_SHUTDOWN")) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The length of the WAL before `end` in a segment file that begins at `start`. Zeros, and the pages that a recycled file has
/// kept, do not count.
fn written_length(bytes: &[u8], start: u64, end: u64) -> usize {
    let addresses = (start..end).step_by(PAGE).map(u64::to_ne_bytes);
    let pages = bytes.chunks_exact(PAGE).zip(addresses).take_while(|(page, address)| page[8..16] == *address);
    let length = (pages.count() * PAGE).min(usize::try_from(end - start).unwrap_or(usize::MAX));
    bytes[..length].iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

#[cfg(test)]
mod tests {
    use super::{PAGE, written_length};

    #[test]
    fn only_written_wal_before_the_position_counts() {
        let start = 1 << 24;
        let page = |address: u64, filled: usize| {
            let mut page = vec![0; PAGE];
            page[..filled].fill(7);
            page[8..16].copy_from_slice(&address.to_ne_bytes());
            page
        };
        let file = [page(start, PAGE), page(start + 8192, 100), page(16384, PAGE)].concat();
        assert_eq!(written_length(&file, start, start + 50), 50);
        assert_eq!(written_length(&file, start, start + 20_000), PAGE + 100);
        assert_eq!(written_length(&file, start << 1, (start << 1) + 50), 0, "a recycled file");
        assert_eq!(written_length(&[], start, start + 50), 0);
    }
}
