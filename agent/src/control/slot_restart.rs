//! Restarts a standby that must load the copy of a logical slot.

use super::restart::execute;
use crate::host::clock::{IDLE_TICK, now, tick};
use crate::status::StatusHandle;
use crate::store::directory::{Directory, Member};
use primacy_core::instance::Instance;
use primacy_core::policy::slots::logical::SlotHealth;
use primacy_core::policy::slots::restart::{CopyRestarts, OtherStandby};
use primacy_core::{Name, Node};
use serde_json::{Value, json};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the agent exits.
pub async fn run(me: Name, status: StatusHandle, directory: Directory) {
    let mut restarts = CopyRestarts::default();
    loop {
        let has_slots = !status.lock().logical_slots.is_empty();
        tick(if has_slots { POLL_INTERVAL } else { IDLE_TICK }).await;
        let wanted = {
            let snapshot = status.lock();
            let slots = &snapshot.logical_slots;
            if !slots.is_empty() && slots.values().all(|health| *health == SlotHealth::Ready) {
                restarts.copies_work();
            }
            slots.values().any(|health| *health == SlotHealth::AwaitsRestart)
                && snapshot.node.as_ref().is_some_and(may_restart)
        };
        let others = if wanted { other_standbys(&me, &directory) } else { Vec::new() };
        if restarts.is_due(now(), wanted, &me, &others) {
            tracing::info!("restarting PostgreSQL to load the copies of logical slots");
            if let Err(error) = execute(&status).await {
                tracing::warn!(%error, "could not restart PostgreSQL to load the copies of logical slots; retrying");
            }
            restarts.restarted(now());
        }
    }
}

/// Whether no election is in sight.
fn may_restart(node: &Node) -> bool {
    matches!(node.instance(), Instance::Standby { streaming: true, .. })
        && node.is_leader_current(now())
        && !node.is_paused()
}

fn other_standbys(me: &Name, directory: &Directory) -> Vec<OtherStandby> {
    let describe = |(name, member): (&String, &Member)| {
        let state = member.text("replication_state");
        // A member that is being cloned or only restores from the archive neither confirms commits nor streams soon.
        let counts = member.role == "replica"
            && member.state != "creating replica"
            && state != Some("in archive recovery");
        let slots = member.more.get("logical_slots").and_then(Value::as_object);
        (counts && name != me.as_str()).then(|| OtherStandby {
            name: name.as_str().into(),
            streaming: state == Some("streaming") && member.state == "running",
            wants_restart: slots
                .is_some_and(|slots| slots.values().any(|it| *it == json!(SlotHealth::AwaitsRestart))),
        })
    };
    directory.lock().members.iter().filter_map(describe).collect()
}
