//! Lets a standby reconnect before the primary shuts down. A clean shutdown sends the remaining WAL only to connected standbys, so
//! the failover would otherwise lose commits in asynchronous mode, and the old primary would need a rewind in any mode.

use crate::host::clock::now;
use crate::status::StatusHandle;
use crate::store::directory::Directory;
use primacy_core::instance::Instance;
use primacy_core::{Name, Node};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// After this time the shutdown goes ahead anyway.
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits while this member is a primary without a streaming standby, and an electable one is running or about to.
pub async fn await_standby(status: &StatusHandle, directory: &Directory) {
    let is_expected = || {
        let absent = status.lock().node.as_ref().map(disconnected_standbys).unwrap_or_default();
        let contents = directory.lock();
        let mut members = absent.iter().filter_map(|name| contents.members.get(name.as_str()));
        members.any(|member| ["running", "starting", "restarting"].contains(&member.state.as_str()))
    };
    if is_expected() {
        tracing::info!("no standby is streaming; waiting up to {} s for one to reconnect", TIMEOUT.as_secs());
    }
    let end = Instant::now() + TIMEOUT;
    while is_expected() && Instant::now() < end {
        sleep(POLL_INTERVAL).await;
    }
}

/// The electable standbys, if `node` is a primary that its agent will stop and none of them streams.
fn disconnected_standbys(node: &Node) -> Vec<Name> {
    let (Instance::Primary { followers, .. }, Some(record)) = (node.instance(), &node.view().rule) else {
        return Vec::new();
    };
    let electable = record.quorum.members.keys();
    let is_alone = !electable.clone().any(|name| followers.contains_key(name));
    electable.filter(|_| is_alone && node.is_primary(now()) && !node.is_paused()).cloned().collect()
}
