//! Lets the preferred standby connect before the primary shuts down. A clean shutdown sends the remaining WAL only to connected standbys, so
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

/// Waits while the preferred successor of this primary is running or about to, but is not streaming or not electable yet.
pub async fn await_standby(status: &StatusHandle, directory: &Directory) {
    let is_expected = || {
        let absent = status.lock().node.as_ref().map(better_successors).unwrap_or_default();
        let contents = directory.lock();
        let mut members = absent.iter().filter_map(|name| contents.members.get(name.as_str()));
        members.any(|member| ["running", "starting", "restarting"].contains(&member.state.as_str()))
    };
    if is_expected() {
        tracing::info!(
            "waiting up to {} s for the preferred standby to stream before shutting down",
            TIMEOUT.as_secs()
        );
    }
    let end = Instant::now() + TIMEOUT;
    while is_expected() && Instant::now() < end {
        sleep(POLL_INTERVAL).await;
    }
}

/// The members that would be a better successor than all electable standbys that stream now, if `node` is a primary that its agent
/// will stop. In the synchronous modes, a member that is not electable may never become so.
fn better_successors(node: &Node) -> Vec<Name> {
    let (Instance::Primary { followers, .. }, Some(record)) = (node.instance(), &node.view().rule) else {
        return Vec::new();
    };
    if !node.is_primary(now()) || node.is_paused() {
        return Vec::new();
    }
    let is_electable = |name: &Name| record.quorum.members.contains_key(name);
    let others = || node.view().members.values().filter(|member| member.name != record.leader);
    let ready = others().filter(|member| is_electable(&member.name) && followers.contains_key(&member.name));
    let best = ready.map(|member| member.priority).max().unwrap_or(0);
    let better = others().filter(|member| member.priority > best);
    let possible = better.filter(|member| record.quorum.acks == 0 || is_electable(&member.name));
    possible.map(|member| member.name.clone()).collect()
}
