//! Snapshot files, in the format of `etcdctl snapshot save`: the database followed by its SHA-256 hash.

use super::local::{LocalEtcd, create_dir, named};
use super::observer::TIMEOUT;
use anyhow::{Context, ensure};
use primacy_etcd::{Admin, Instant};
use primacy_postgres::files;
use ring::digest::{Context as Hasher, SHA256, SHA256_OUTPUT_LEN};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

const DIR: &str = "snapshots";
const PREFIX: &str = "etcd-";
const PARTIAL_PREFIX: &str = ".partial-";

/// The automatic snapshots, oldest first.
pub(super) fn list(local: &LocalEtcd) -> anyhow::Result<Vec<PathBuf>> {
    named(&local.path(DIR), PREFIX)
}

/// The age of the newest automatic snapshot. One that is dated in the future does not count.
pub(super) fn newest_age(local: &LocalEtcd) -> Option<Duration> {
    list(local).ok()?.iter().filter_map(|path| path.metadata().ok()?.modified().ok()?.elapsed().ok()).min()
}

/// Saves an automatic snapshot and deletes the oldest ones.
pub(super) async fn save_automatic(local: &LocalEtcd, admin: &Admin) -> anyhow::Result<()> {
    let (dir, time) = (local.path(DIR), jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ"));
    let path = dir.join(format!("{PREFIX}{time}.db"));
    create_dir(&dir)?;
    named(&dir, PARTIAL_PREFIX)?.iter().try_for_each(fs::remove_file)?;
    save(admin, &path).await?;
    let others = list(local)?.into_iter().rev().filter(|other| *other != path);
    Ok(others.skip(local.config.snapshot_keep - 1).try_for_each(fs::remove_file)?)
}

/// Saves a member's database as a new file that only its owner can read, and returns the file's size.
pub(super) async fn save(admin: &Admin, path: &Path) -> anyhow::Result<u64> {
    let failed = || format!("could not write {}", path.display());
    let path = std::path::absolute(path).with_context(failed)?;
    let dir = path.parent().with_context(failed)?;
    let mut file = tempfile::Builder::new().prefix(PARTIAL_PREFIX).tempfile_in(dir).with_context(failed)?;
    let mut stream = admin.snapshot(Instant::now() + TIMEOUT).await?;
    while let Some(chunk) = stream.next(Instant::now() + TIMEOUT).await? {
        file.write_all(&chunk).with_context(failed)?;
    }
    let size = extract(file.path(), &mut io::sink())?;
    file.as_file().sync_all().with_context(failed)?;
    file.persist_noclobber(&path).map_err(|error| error.error).with_context(failed)?;
    files::sync_parent(&path)?;
    Ok(size)
}

/// Copies the database out of a snapshot, verifies its hash, and returns the snapshot's size.
pub(super) fn extract(snapshot: &Path, database: &mut impl Write) -> anyhow::Result<u64> {
    let shown = snapshot.display();
    let mut file = File::open(snapshot).with_context(|| format!("could not open {shown}"))?;
    let size = file.metadata()?.len();
    let (mut hasher, mut buffer) = (Hasher::new(&SHA256), vec![0; 1 << 16]);
    let mut content = (&mut file).take(size.saturating_sub(SHA256_OUTPUT_LEN as u64));
    loop {
        let length = content.read(&mut buffer).with_context(|| format!("could not read {shown}"))?;
        if length == 0 {
            break;
        }
        hasher.update(&buffer[..length]);
        database.write_all(&buffer[..length])?;
    }
    let mut hash = Vec::new();
    file.read_to_end(&mut hash)?;
    ensure!(
        hash == hasher.finish().as_ref(),
        "{shown} is damaged or is not an etcd snapshot: its checksum is wrong"
    );
    Ok(size)
}
