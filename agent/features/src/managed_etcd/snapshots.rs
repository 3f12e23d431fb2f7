//! Snapshot files, in the format of `etcdctl snapshot save`: the database followed by its SHA-256 hash.

use super::local::{LocalEtcd, create_dir, named};
use super::observer::TIMEOUT;
use anyhow::{Context, ensure};
use primacy_etcd::{Admin, Instant};
use primacy_os::files;
use ring::digest::{Context as Hasher, SHA256, SHA256_OUTPUT_LEN};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

const DIR: &str = "snapshots";
const PREFIX: &str = "etcd-";
const NAME: &str = "etcd-%Y%m%dT%H%M%SZ.db";
const PARTIAL_PREFIX: &str = ".partial-";

/// The automatic snapshots, oldest first.
pub(super) fn list(local: &LocalEtcd) -> anyhow::Result<Vec<PathBuf>> {
    let mut paths = named(&local.path(DIR), PREFIX)?;
    // The operator may keep other snapshots in the same directory.
    let is_automatic = |name: &OsStr| jiff::civil::DateTime::strptime(NAME, name.as_encoded_bytes()).is_ok();
    paths.retain(|path| path.file_name().is_some_and(is_automatic));
    Ok(paths)
}

/// The age of the newest automatic snapshot. One that is dated in the future does not count.
pub(super) fn newest_age(local: &LocalEtcd) -> Option<Duration> {
    list(local).ok()?.iter().filter_map(|path| path.metadata().ok()?.modified().ok()?.elapsed().ok()).min()
}

/// Saves an automatic snapshot and deletes the oldest ones.
pub(super) async fn save_automatic(local: &LocalEtcd, admin: &Admin) -> anyhow::Result<()> {
    let dir = local.path(DIR);
    let path = dir.join(jiff::Timestamp::now().strftime(NAME).to_string());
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
    ensure!(!path.exists(), "{} exists; choose another name", path.display());
    let dir = path.parent().with_context(failed)?;
    let mut file = tempfile::Builder::new().prefix(PARTIAL_PREFIX).tempfile_in(dir).with_context(failed)?;
    let mut stream = admin.snapshot(Instant::now() + TIMEOUT).await?;
    while let Some(chunk) = stream.next(Instant::now() + TIMEOUT).await? {
        file.write_all(&chunk).with_context(failed)?;
    }
    let size = verify(file.path())?;
    file.as_file().sync_all().with_context(failed)?;
    file.persist_noclobber(&path).map_err(|error| error.error).with_context(failed)?;
    files::sync_parent(&path)?;
    Ok(size)
}

/// Verifies a snapshot's hash, and returns its size.
pub(super) fn verify(snapshot: &Path) -> anyhow::Result<u64> {
    let shown = snapshot.display();
    let mut file = File::open(snapshot).with_context(|| format!("could not open {shown}"))?;
    let size = file.metadata()?.len();
    let mut hasher = Hasher::new(&SHA256);
    let mut buffer = vec![0; 1 << 16];
    let mut content = (&mut file).take(size.saturating_sub(SHA256_OUTPUT_LEN as u64));
    loop {
        let length = content.read(&mut buffer).with_context(|| format!("could not read {shown}"))?;
        if length == 0 {
            break;
        }
        hasher.update(&buffer[..length]);
    }
    let mut hash = Vec::new();
    file.read_to_end(&mut hash)?;
    ensure!(
        hash == hasher.finish().as_ref(),
        "{shown} is damaged or is not an etcd snapshot: its checksum is wrong"
    );
    Ok(size)
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_member::settings::Settings;
    use primacy_store::testing::TestStore;

    #[tokio::test]
    async fn file_has_the_keys_that_etcd_serves() {
        let store = TestStore::start().await;
        let dir = tempfile::tempdir().unwrap();
        let client = store.raw();
        let deadline = || Instant::now() + TIMEOUT;
        let admin = client.admin(&client.current_endpoint());
        let all = primacy_etcd::Keys::prefix("");
        // A bucket without a page of its own, and then one with branch and overflow pages.
        for writes in [3, 100] {
            for index in 0..writes {
                client
                    .put(format!("k{}", index % 40), vec![b'x'; index * index], None, deadline())
                    .await
                    .unwrap();
            }
            client.delete("k1", deadline()).await.unwrap();
            let path = dir.path().join(writes.to_string());
            save(&admin, &path).await.unwrap();
            let mut file = fs::read(path).unwrap();
            let served = admin.range(all.clone(), deadline()).await.unwrap();
            assert_eq!(primacy_etcd::read_database(&file).as_ref(), Some(&served.entries));
            let page = admin.page(&served.entries[1].key, 1, served.header.revision, false, deadline()).await;
            assert_eq!(page.unwrap().entries, served.entries[1..2]);
            assert_eq!(primacy_etcd::read_database(&file[..8192]), None);
            file[8192..].fill(0xff);
            assert_eq!(primacy_etcd::read_database(&file), None);
        }
    }

    #[tokio::test]
    async fn keeps_the_newest_snapshots_and_the_files_of_the_operator() {
        let store = TestStore::start().await;
        let dir = tempfile::tempdir().unwrap();
        let etcd = format!("{{data_dir: '{}', snapshot_keep: 2}}", dir.path().display());
        let file = format!(
            "{{scope: s, name: w, restapi: {{listen: 'w:1'}}, primacy: {{witness: true, etcd: {etcd}}}}}"
        );
        let local = LocalEtcd::of(&Settings::parse(&file).unwrap()).unwrap();
        create_dir(&local.path(DIR)).unwrap();
        let [oldest, older, manual] = ["etcd-20200101T000000Z.db", "etcd-20210101T000000Z.db", "etcd-1.db"]
            .map(|name| local.path(DIR).join(name));
        [&oldest, &older, &manual].iter().for_each(|path| fs::write(path, "x").unwrap());

        let client = store.raw();
        save_automatic(&local, &client.admin(&client.current_endpoint())).await.unwrap();
        let [kept, new] = &list(&local).unwrap()[..] else { panic!("expected two snapshots") };
        assert!(*kept == older && manual.exists() && !oldest.exists());
        let status =
            std::process::Command::new("etcdctl").args(["snapshot", "status"]).arg(new).output().unwrap();
        assert!(status.status.success(), "{status:?}");

        let mut bytes = fs::read(new).unwrap();
        bytes[100] ^= 1;
        fs::write(new, bytes).unwrap();
        for damaged in [new, &manual] {
            assert!(verify(damaged).unwrap_err().to_string().contains("checksum"));
        }
    }
}
