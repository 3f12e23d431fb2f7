//! The generation below which join tokens are revoked.
//!
//! etcd distributes it, and each member keeps a copy, because etcd's keys can be deleted or restored from a snapshot. The
//! highest value counts.

use anyhow::Context as _;
use jiff::Timestamp;
use primacy_member::host::clock::{now, tick};
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::settings::live::LiveSettings;
use primacy_os::spawn_blocking;
use primacy_os::text_files::{self, PUBLIC};
use primacy_store::StoreClient;
use primacy_store::records::directory::Directory;
use primacy_store::records::hosts;
use std::path::Path;
use std::time::Duration;

const FILE: &str = "token-generation";

/// The generation of new tokens. It raises the copy in etcd, and only reads the one in `dir`.
///
/// # Errors
/// If either copy is unreadable.
pub async fn current(store: &StoreClient, dir: &Path) -> anyhow::Result<u32> {
    let dir = dir.to_owned();
    let saved = spawn_blocking(move || load(&dir)).await??;
    hosts::raise_revocations(store, saved).await.context("it cannot use etcd")
}

/// The generation that revokes all tokens. The clock makes it exceed earlier ones even if all their copies are lost.
pub fn next(current: u32, now: Timestamp) -> u32 {
    current.saturating_add(1).max(u32::try_from(now.as_second()).unwrap_or(0))
}

/// Reads the copy in `dir`.
///
/// # Errors
/// If it exists and is unreadable.
pub fn load(dir: &Path) -> anyhow::Result<u32> {
    let path = dir.join(FILE);
    if !path.try_exists()? {
        return Ok(0);
    }
    let number = text_files::read(&path)?.trim().parse();
    number.with_context(|| {
        format!("{} is damaged; delete it, and run `primacy token --revoke`", path.display())
    })
}

/// Raises the copy in `dir`.
///
/// # Errors
/// If it cannot be read or written.
pub fn save(dir: &Path, generation: u32) -> anyhow::Result<()> {
    if generation <= load(dir)? {
        return Ok(());
    }
    text_files::replace(&dir.join(FILE), &format!("{generation}\n"), PUBLIC)
}

/// Keeps the two copies equal. Never ends.
pub async fn keep_saved(live: LiveSettings, store: StoreClient, directory: Directory) {
    let mut agreed = None;
    let failures = LogRateLimiter::default();
    loop {
        tick(Duration::from_secs(1)).await;
        let Some(dir) = live.get().pki.as_ref().map(|pki| pki.dir.clone()) else { continue };
        // Without member keys, the cache is not filled yet.
        let is_filled = !directory.get().members.is_empty();
        if !is_filled || agreed == Some(hosts::revocations_in(&directory.get().notes)) {
            continue;
        }
        let exchange = async {
            let generation = current(&store, &dir).await?;
            spawn_blocking(move || save(&dir, generation).map(|()| generation)).await?
        };
        match exchange.await {
            Ok(generation) => agreed = Some(generation),
            Err(error) if failures.is_due(now(), &error.to_string()).is_some() => {
                tracing::warn!(
                    "this member could not save the revocations of join tokens, and retries: {error:#}"
                );
            }
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generation_never_decreases() {
        let dir = tempfile::tempdir().expect("a directory");
        let now = Timestamp::now();
        let first = next(7, now);
        assert!(next(first, Timestamp::UNIX_EPOCH) > first, "the clock has been set back");
        assert!(next(0, now + Duration::from_secs(1)) > first, "all copies were lost");
        [first, 3].iter().for_each(|generation| save(dir.path(), *generation).expect("saved"));
        assert_eq!(load(dir.path()).expect("a number"), first);
        std::fs::write(dir.path().join(FILE), "").expect("written");
        load(dir.path()).expect_err("a damaged copy is not 0");
    }
}
