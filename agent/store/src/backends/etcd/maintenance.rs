//! Background tasks that concern etcd itself: member discovery, endpoint preference, saving the etcd cluster ID, and
//! warnings about the database size.
//!
//! The agent never compacts an external etcd, because it cannot know how much history other users of a shared etcd need.

use primacy_etcd::{Client, Endpoint, Instant, Status};
use primacy_member::host::clock::tick;
use primacy_os::files;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The file in the run directory that holds the etcd cluster ID, in hexadecimal as in etcd's log.
const CLUSTER_ID_FILE: &str = "etcd-cluster";

const REQUEST_TIMEOUT: Duration = Duration::from_millis(400);

/// How often the database size of each etcd member is checked.
const SIZE_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// How often the client tries to return to the local etcd member while it uses another one.
const LOCAL_MEMBER_INTERVAL: Duration = Duration::from_secs(5);

/// How often the list of etcd members is refreshed.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(60);

/// The delay after a failed discovery, and between attempts to save the cluster ID.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The database size that triggers a warning: half of etcd's default quota.
const LARGE_DATABASE_BYTES: i64 = 1 << 30;

/// The error message for a database that has reached its quota.
pub(super) const QUOTA_EXCEEDED: &str = "etcd's database has reached its quota and rejects writes, so no leader can be \
    elected; compact it, defragment each member and disarm the alarm (/usr/share/primacy/docs/operations/etcd.md, \"etcd is full\")";

/// The ID of the etcd cluster that this member's agent last used, if it was saved.
pub fn saved_cluster_id(run_dir: &Path) -> Option<u64> {
    let path = run_dir.join(CLUSTER_ID_FILE);
    let error = match std::fs::read_to_string(&path) {
        Ok(text) => match u64::from_str_radix(text.trim(), 16) {
            Ok(id) => return Some(id),
            Err(error) => error.to_string(),
        },
        // A client configuration has a placeholder for the run directory.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return None,
        Err(error) => error.to_string(),
    };
    tracing::warn!(path = %path.display(), error, "could not read the saved etcd cluster ID; ignoring it");
    None
}

/// Returns to the first endpoint, which is on this host, after the client had to use another one. Never ends.
pub(super) async fn prefer_local_member(client: Client) {
    loop {
        tick(LOCAL_MEMBER_INTERVAL).await;
        client.return_to_first_endpoint(Instant::now() + REQUEST_TIMEOUT).await;
    }
}

/// Adds the etcd members that the configuration does not list to the client's endpoints. Never ends.
pub(super) async fn discover_members(client: Client) {
    loop {
        let succeeded = client.discover(Instant::now() + RETRY_DELAY).await.is_ok();
        tokio::time::sleep(if succeeded { DISCOVERY_INTERVAL } else { RETRY_DELAY }).await;
    }
}

/// Saves the cluster ID once a majority of the endpoints confirms it, and checks the database size. Never ends.
pub(super) async fn monitor(client: Client, run_dir: PathBuf) {
    let mut saved_id = saved_cluster_id(&run_dir);
    let mut next_size_check = Instant::now();
    loop {
        let mut delay = RETRY_DELAY;
        if let Ok(id) = client.cluster(Instant::now() + REQUEST_TIMEOUT).await {
            let members = reachable_members(&client, id).await;
            if saved_id != Some(id) && members.len() * 2 > client.endpoints().len() {
                saved_id = save_cluster_id(&run_dir, id).await;
            }
            if !members.is_empty() && Instant::now() >= next_size_check {
                for endpoint in members {
                    // With authentication enabled, newer etcd versions give the status only to administrators.
                    if let Ok(status) = client.status(&endpoint, Instant::now() + REQUEST_TIMEOUT).await {
                        report_database_size(&endpoint, &status);
                    }
                }
                next_size_check = Instant::now() + SIZE_CHECK_INTERVAL;
            }
            if saved_id == Some(id) {
                delay = SIZE_CHECK_INTERVAL;
            }
        }
        tokio::time::sleep(delay).await;
    }
}

/// The configured endpoints that answer and belong to the etcd cluster `id`.
async fn reachable_members(client: &Client, id: u64) -> Vec<Endpoint> {
    let mut members = Vec::new();
    for endpoint in client.endpoints() {
        if client.cluster_at(endpoint, Instant::now() + REQUEST_TIMEOUT).await == Ok(id) {
            members.push(endpoint.clone());
        }
    }
    members
}

/// Returns `id` if it was saved.
async fn save_cluster_id(run_dir: &Path, id: u64) -> Option<u64> {
    let path = run_dir.join(CLUSTER_ID_FILE);
    let shown = path.display().to_string();
    let written = primacy_os::spawn_blocking(move || files::replace(&path, format!("{id:x}\n").as_bytes()));
    match written.await {
        Ok(Ok(())) => Some(id),
        Ok(Err(error)) => {
            tracing::warn!(path = shown, %error, "could not save the etcd cluster ID; retrying");
            None
        }
        Err(_) => None,
    }
}

/// Logs an error if the member's database is full, and a warning if it is large.
pub(super) fn report_database_size(endpoint: &Endpoint, status: &Status) {
    if status.errors.iter().any(|error| error.contains("NOSPACE")) {
        tracing::error!(%endpoint, "{QUOTA_EXCEEDED}");
    } else if status.db_size_bytes >= LARGE_DATABASE_BYTES {
        tracing::warn!(
            %endpoint,
            size_mib = status.db_size_bytes >> 20,
            in_use_mib = status.db_size_in_use_bytes >> 20,
            "etcd's database is large and will reject writes at its quota (2048 MiB by default); enable \
             auto-compaction and defragment it (/usr/share/primacy/docs/operations/etcd.md, \"etcd is full\")"
        );
    }
}
