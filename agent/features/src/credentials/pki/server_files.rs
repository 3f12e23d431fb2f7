//! Reloads PostgreSQL when its TLS files change, whoever has issued them.

use primacy_member::host::clock::tick;
use primacy_os::spawn_blocking;
use primacy_postgres::{Instant, Postgres};
use rustix::process::{Pid, Signal, kill_process};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(5);

/// The second and nanosecond of a file's last change, and its inode. It also shows a new link target and corrected permissions.
type Stamp = (i64, i64, u64);

/// Makes PostgreSQL read the certificate. A server that is not running does so when it starts.
///
/// # Errors
/// If the server cannot be signalled.
pub fn reload_server(postgres: &Postgres) -> rustix::io::Result<()> {
    postgres.postmaster_pid().and_then(Pid::from_raw).map_or(Ok(()), |pid| kill_process(pid, Signal::HUP))
}

/// Never ends. PostgreSQL keeps its certificate if it finds a renewal half done, and the other half causes another reload.
pub(super) async fn watch(postgres: Postgres) {
    let mut paths = Vec::new();
    let mut loaded_at = 0;
    let mut known = None;
    loop {
        tick(INTERVAL).await;
        // Without SQL, the last known files are watched.
        if let Ok(answer) = postgres.tls_files(Instant::now() + INTERVAL).await {
            (paths, loaded_at) = answer;
        }
        if paths.is_empty() {
            continue;
        }
        let postgres = postgres.clone();
        let paths = paths.clone();
        let before = known.clone();
        let check = spawn_blocking(move || reload_if_changed(&postgres, &paths, before, loaded_at));
        known = check.await.ok().flatten().or(known);
    }
}

/// Returns the state of the files, unless one is missing or the reload has failed.
fn reload_if_changed(
    postgres: &Postgres,
    paths: &[PathBuf],
    known: Option<Vec<Stamp>>,
    loaded_at: i64,
) -> Option<Vec<Stamp>> {
    let stamp = |path: &PathBuf| path.metadata().ok().map(|it| (it.ctime(), it.ctime_nsec(), it.ino()));
    let stamps: Vec<Stamp> = paths.iter().map(stamp).collect::<Option<_>>()?;
    // The files may have been renewed before this agent has first seen them.
    if known.map_or_else(|| stamps.iter().any(|stamp| stamp.0 >= loaded_at), |known| known != stamps) {
        reload_server(postgres).ok()?;
        tracing::info!("reloaded PostgreSQL, because its TLS files have changed");
    }
    Some(stamps)
}
