//! Lists the files in `pg_wal` and in the spool, with their archive status.

use crate::archive::config::{Archive, blocking};
use crate::error::Error;
use crate::lsn::segment_start_lsn;
use crate::util::files;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The kinds of file that PostgreSQL archives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A WAL segment, with its number.
    Segment(u64),
    /// A timeline history file.
    History,
    /// A `.partial` or `.backup` file. Recovery reads neither.
    Auxiliary,
}

/// A file's entry in `pg_wal/archive_status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker {
    /// The file has no status entry.
    None,
    /// Queued for PostgreSQL's archiver.
    Ready,
    /// Archived, or received by a standby.
    Done,
}

/// A file in `pg_wal`, in the spool, or in both.
#[derive(Clone, Debug)]
pub struct WalFile {
    /// The file name.
    pub name: String,
    /// The timeline in the name.
    pub timeline: u32,
    /// The kind of file.
    pub kind: Kind,
    /// The file's archive status.
    pub marker: Marker,
    /// The spool has a copy of the file.
    pub spooled: bool,
    /// When the file was last written, if it was examined and is valid.
    pub written: Option<SystemTime>,
}

/// The local WAL files, and the space that is left for more.
#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// Sorted by name.
    pub files: Vec<WalFile>,
    /// Free space for `pg_wal`, in segments.
    pub wal_free: u64,
    /// Free space for the spool, in segments.
    pub spool_free: u64,
}

impl Archive {
    /// Lists the local files. Of the segments in `pg_wal`, only those that `examine` selects are opened.
    ///
    /// # Errors
    /// If a directory cannot be read.
    pub async fn inventory(
        &self,
        examine: impl Fn(u64) -> bool + Send + 'static,
    ) -> Result<Inventory, Error> {
        self.blocking(move |archive| archive.list(examine)).await
    }

    fn list(&self, examine: impl Fn(u64) -> bool) -> Result<Inventory, Error> {
        let wal = self.postgres.setup().wal_dir();
        let spool = self.postgres.unarchived_dir()?;
        // List the spool last. A file is spooled before it is marked as done, so this order never shows the
        // mark without the spooled copy.
        let present = file_names(&wal)?;
        let status = file_names(&wal.join("archive_status"))?;
        let spooled = file_names(&spool)?;
        let mut files = Vec::new();
        for name in present.union(&spooled) {
            let Some((timeline, kind)) = parse(name, self.segment) else { continue };
            let marker = match ["ready", "done"].map(|suffix| status.contains(&format!("{name}.{suffix}"))) {
                [true, _] => Marker::Ready,
                [_, true] => Marker::Done,
                _ => Marker::None,
            };
            let spooled = spooled.contains(name);
            let path = if spooled { &spool } else { &wal }.join(name);
            let wanted = match kind {
                Kind::Segment(number) => (spooled || examine(number)) && self.is_segment(&path, number)?,
                Kind::History | Kind::Auxiliary => spooled || marker == Marker::Ready,
            };
            let written = wanted.then(|| fs::metadata(&path).and_then(|file| file.modified()).ok()).flatten();
            files.push(WalFile { name: name.clone(), timeline, kind, marker, spooled, written });
        }
        let space = rustix::fs::statvfs(&wal)
            .map_err(|why| Error::io("read the free space of pg_wal")(why.into()))?;
        let wal_free = space.f_bavail * space.f_frsize;
        let spool_free = self.postgres.disk_space()?.free;
        Ok(Inventory { files, wal_free: wal_free / self.segment, spool_free: spool_free / self.segment })
    }

    /// Whether the file is segment `number` of this cluster, judging by its size and first page header. A
    /// recycled file still has an older WAL address in that header.
    fn is_segment(&self, path: &Path, number: u64) -> Result<bool, Error> {
        let mut header = [0; 32];
        let read = File::open(path).and_then(|mut file| {
            file.read_exact(&mut header)?;
            Ok(file.metadata()?.len())
        });
        match read {
            Ok(length) => Ok(length == self.segment
                && header[8..16] == (number * self.segment).to_ne_bytes()
                && header[24..] == self.system_id.to_ne_bytes()),
            Err(why) if matches!(why.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => Ok(false),
            Err(why) => Err(Error::Io { what: format!("read {}", path.display()), why }),
        }
    }

    /// Removes a file from the queue of PostgreSQL's archiver.
    ///
    /// # Errors
    /// If its status file cannot be renamed.
    pub async fn dequeue(&self, name: &str) -> Result<(), Error> {
        let ready = self.marker(name, "ready");
        let done = self.marker(name, "done");
        blocking(move || match fs::rename(&ready, &done) {
            Ok(()) => files::sync_parent(&done),
            Err(why) if why.kind() == ErrorKind::NotFound => Ok(()),
            Err(why) => Err(Error::Io { what: format!("rename {}", ready.display()), why }),
        })
        .await
    }

    /// Marks a file that has no status entry as archived. A primary would otherwise queue it at the checkpoint that
    /// removes it.
    ///
    /// # Errors
    /// If its status file cannot be written.
    pub async fn exclude(&self, name: &str) -> Result<(), Error> {
        let done = self.marker(name, "done");
        let file = self.postgres.setup().wal_dir().join(name);
        blocking(move || if files::exists(&file)? { files::replace(&done, b"") } else { Ok(()) }).await
    }

    /// Adds a file to the queue of PostgreSQL's archiver if it is in `pg_wal`, even if it is marked as archived.
    ///
    /// # Errors
    /// If its status file cannot be written.
    pub async fn requeue(&self, name: &str) -> Result<(), Error> {
        let ready = self.marker(name, "ready");
        let done = self.marker(name, "done");
        let file = self.postgres.setup().wal_dir().join(name);
        blocking(move || {
            if !file.exists() {
                return Ok(());
            }
            files::remove(&done)?;
            files::replace(&ready, b"")
        })
        .await
    }

    pub(crate) fn marker(&self, name: &str, suffix: &str) -> PathBuf {
        self.postgres.setup().wal_dir().join(format!("archive_status/{name}.{suffix}"))
    }
}

/// The file names in a directory; empty if the directory does not exist.
pub(crate) fn file_names(directory: &Path) -> Result<BTreeSet<String>, Error> {
    match fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Ok(entries) => Ok(entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect()),
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(BTreeSet::new()),
        Err(why) => Err(Error::Io { what: format!("read {}", directory.display()), why }),
    }
}

/// Accepts only names that PostgreSQL generates, as they become part of a shell command.
fn parse(name: &str, segment: u64) -> Option<(u32, Kind)> {
    let hex = |text: &str, length| text.len() == length && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let kind = match name.split('.').collect::<Vec<_>>()[..] {
        [stem] if hex(stem, 24) => Kind::Segment(segment_start_lsn(stem, segment)? / segment),
        [stem, "history"] if hex(stem, 8) => Kind::History,
        [stem, "partial"] if hex(stem, 24) => Kind::Auxiliary,
        [stem, offset, "backup"] if hex(stem, 24) && hex(offset, 8) => Kind::Auxiliary,
        _ => return None,
    };
    Some((u32::from_str_radix(&name[..8], 16).ok()?, kind))
}
