//! Erases the start of a record that a standby has received from a primary which was lost before it sent the rest.

use crate::datadir::wal_end::record_start;
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, segment_name};
use crate::util::files;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use tokio::time::Instant;

/// The value of a record's first field, its length, that ends the WAL.
const NO_LENGTH: [u8; 4] = [0; 4];

impl Postgres {
    /// Makes the WAL of a stopped standby end at `end`, which is the end of its last complete record.
    ///
    /// If a partial record follows and reaches the end of a segment, recovery asks the primary for the next segment. A primary that
    /// has begun its timeline at `end` refuses that until it has written so far, which it cannot do while its commits wait.
    ///
    /// # Errors
    /// If the control file or the segment cannot be accessed.
    pub async fn erase_partial_record(&self, end: Position, deadline: Instant) -> Result<(), Error> {
        let segment = self.setup().control(deadline).await?.segment;
        let start = record_start(end.lsn, segment);
        let path = self.setup().wal_dir().join(segment_name(end.timeline, start, segment));
        if !files::exists(&path)? {
            return Ok(());
        }
        files::off_thread(move || {
            erase_length(&path, start % segment).map_err(Error::io(format!("edit {}", path.display())))
        })
        .await
    }
}

fn erase_length(path: &Path, offset: u64) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let mut length = NO_LENGTH;
    file.read_exact_at(&mut length, offset)?;
    if length != NO_LENGTH {
        file.write_all_at(&NO_LENGTH, offset)?;
        file.sync_data()?;
    }
    Ok(())
}
