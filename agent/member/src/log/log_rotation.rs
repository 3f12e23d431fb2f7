//! Limits the size of the log of PostgreSQL or etcd while it runs, and can copy it to standard output.
//!
//! The server has the file open for appending, so it cannot be renamed. Its contents are copied and then removed in place.

use crate::host::clock::{now, tick};
use crate::log::rate_limit::LogRateLimiter;
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SIZE_MAX: u64 = 64 << 20;
const INTERVAL: Duration = Duration::from_secs(5);

const FORWARD_INTERVAL: Duration = Duration::from_millis(200);

/// Rotates `log` whenever it exceeds [`SIZE_MAX`] bytes, for as long as the runtime runs.
pub async fn run(log: PathBuf) {
    run_forwarding(log, || false).await;
}

/// Like [`run`]. While `forwards` holds, new lines are also written to standard output.
pub async fn run_forwarding(log: PathBuf, forwards: impl Fn() -> bool) {
    let warnings = LogRateLimiter::default();
    let mut position = None;
    loop {
        let path = log.clone();
        let is_forwarded = forwards();
        let work = move || {
            let position = is_forwarded.then(|| forward(&path, position, &mut io::stdout()).ok()).flatten();
            let rotated = rotate(&path, SIZE_MAX);
            let removed = rotated.as_ref().copied().unwrap_or(0);
            (position.map(|at: u64| at.saturating_sub(removed)), rotated)
        };
        let Ok((next, rotated)) = primacy_os::spawn_blocking(work).await else { continue };
        position = next;
        if let Err(error) = rotated
            && warnings.is_due(now(), &error.to_string()).is_some()
        {
            tracing::warn!(%error, "could not rotate {}; check free space and permissions", log.display());
        }
        tick(if is_forwarded { FORWARD_INTERVAL } else { INTERVAL }).await;
    }
}

/// Copies what follows `position`, and returns the new position. Without one, it begins at the end.
fn forward(path: &Path, position: Option<u64>, output: &mut impl Write) -> io::Result<u64> {
    let Some(mut log) = primacy_os::text_files::if_exists(File::open(path))? else { return Ok(0) };
    let length = log.metadata()?.len();
    // Somebody may have emptied the file.
    let start = position.map_or(length, |at| if at > length { 0 } else { at });
    log.seek(SeekFrom::Start(start))?;
    Ok(start + io::copy(&mut log.take(length - start), output)?)
}

/// Returns the number of bytes that were removed from the start of the file.
fn rotate(path: &Path, size_max: u64) -> io::Result<u64> {
    if !fs::metadata(path).is_ok_and(|file| file.len() > size_max) {
        return Ok(0);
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
        let rest = io::copy(&mut log, &mut old)?;
        return log.set_len(0).map(|()| head + rest);
    }
    Ok(head)
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let mut output = Vec::new();
            let position = forward(&path, None, &mut output).unwrap() - rotate(&path, 200_000).unwrap();
            server.write_all(b"later\n").unwrap();
            forward(&path, Some(position), &mut output).unwrap();
            assert_eq!(output, b"later\n");
            let [first, second] = [&old, &path].map(|file| fs::read_to_string(file).unwrap());
            assert!(second.len() < 200_000);
            assert!(first + &second == lines + "later\n");
            [old, path].iter().for_each(|file| fs::remove_file(file).unwrap());
        }
    }
}
