//! Limits the size of the log of PostgreSQL or etcd while it runs.
//!
//! The server has the file open for appending, so it cannot be renamed. Its contents are copied and then removed in place.

use crate::host::clock::{now, tick};
use crate::telemetry::rate_limit::LogRateLimiter;
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SIZE_MAX: u64 = 64 << 20;
const INTERVAL: Duration = Duration::from_secs(5);

/// Rotates `log` whenever it exceeds [`SIZE_MAX`] bytes, for as long as the runtime runs.
pub async fn run(log: PathBuf) {
    let warnings = LogRateLimiter::default();
    loop {
        tick(INTERVAL).await;
        let path = log.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || rotate(&path, SIZE_MAX)).await
            && warnings.is_due(now(), &error.to_string()).is_some()
        {
            tracing::warn!(%error, "could not rotate {}; check free space and permissions", log.display());
        }
    }
}

fn rotate(path: &Path, size_max: u64) -> io::Result<()> {
    if !fs::metadata(path).is_ok_and(|file| file.len() > size_max) {
        return Ok(());
    }
    let mut log = File::options().read(true).write(true).open(path)?;
    let metadata = log.metadata()?;
    let old = path.with_extension("log.old");
    let mut old = File::options().create(true).write(true).truncate(true).mode(metadata.mode()).open(old)?;
    // ext4 and XFS can remove whole blocks from the start of a file, which loses no concurrent write.
    let head = metadata.len().saturating_sub(1) / metadata.blksize() * metadata.blksize();
    // If the copy fails, truncate it: a partial copy would only take disk space from the database.
    io::copy(&mut (&log).take(head), &mut old).inspect_err(|_| drop(old.set_len(0)))?;
    // `COLLAPSE_RANGE` blocks writers while it flushes the file, so flush the file beforehand.
    log.sync_data()?;
    if fallocate(&log, FallocateFlags::COLLAPSE_RANGE, 0, head).is_err() {
        io::copy(&mut log, &mut old)?;
        log.set_len(0)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn a_log_that_is_open_for_appending_is_rotated_without_loss() {
        // tmpfs cannot collapse a range.
        for dir in [std::env::temp_dir(), "/dev/shm".into()] {
            let path = dir.join(format!("primacy-rotation-{}.log", std::process::id()));
            let old = path.with_extension("log.old");
            let mut server = File::options().create(true).append(true).open(&path).unwrap();
            let lines: String = (0..100_000).map(|number| format!("{number}\n")).collect();
            server.write_all(lines.as_bytes()).unwrap();
            rotate(&path, SIZE_MAX).unwrap();
            assert!(!old.exists());
            rotate(&path, 200_000).unwrap();
            server.write_all(b"later\n").unwrap();
            let [first, second] = [&old, &path].map(|file| fs::read_to_string(file).unwrap());
            assert!(second.len() < 200_000);
            assert!(first + &second == lines + "later\n");
            [old, path].iter().for_each(|file| fs::remove_file(file).unwrap());
        }
    }
}
