//! Restarts a standby that must load the copy of a logical slot.

use primacy_core::instance::Instance;
use primacy_core::policy::slots::logical::SlotHealth;
use primacy_core::policy::slots::restart::{CopyRestarts, OtherStandby, is_indispensable};
use primacy_core::policy::slots::unlisted::SlotAges;
use primacy_core::{Input, Name, Node, Span};
use primacy_member::host::clock::{IDLE_TICK, now, tick};
use primacy_member::status::StatusHandle;
use primacy_store::records::directory::{Directory, Member};
use primacy_store::records::member_key::field;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a restart is postponed without a warning. Usually it only waits for another standby's restart.
const WARNING_DELAY: Span = Span::secs(20);

/// The interval between warnings about a postponed restart.
const WARNING_INTERVAL: Span = Span::secs(600);

/// Runs until the agent exits.
pub async fn run(me: Name, status: StatusHandle, directory: Directory) {
    let mut restarts = CopyRestarts::default();
    let mut ages = SlotAges::default();
    let mut postponed = None;
    let mut warned = None;
    loop {
        let has_slots = !status.logical_slots.get().is_empty();
        tick(if has_slots { POLL_INTERVAL } else { IDLE_TICK }).await;
        ages.observe(now(), &status.unlisted_slots.get());
        let wanted = {
            let slots = status.logical_slots.get();
            if !slots.is_empty() && slots.values().all(|health| *health == SlotHealth::Ready) {
                restarts.copies_work();
            }
            let mut waiting = slots.iter().filter(|(_, health)| **health == SlotHealth::AwaitsRestart);
            waiting.any(|(name, _)| ages.justifies_restart(now(), name)) && status.node_is(may_restart)
        };
        let others = if wanted { other_standbys(&me, &directory) } else { Vec::new() };
        let must_wait =
            wanted && status.node_is(|node| is_indispensable(&me, node.config().acks, node.view(), &others));
        if restarts.is_due(now(), wanted && !must_wait, &me, &others) {
            status.tell(Input::SlotCopyAwaitsRestart);
            tick(POLL_INTERVAL).await;
            while status.node_is(Node::is_restarting) {
                tick(POLL_INTERVAL).await;
            }
            restarts.restarted(now());
        }
        postponed = must_wait.then(|| postponed.unwrap_or_else(now));
        if postponed.is_some_and(|at| now().since(at) >= WARNING_DELAY)
            && warned.is_none_or(|at| now().since(at) >= WARNING_INTERVAL)
        {
            warned = Some(now());
            tracing::warn!(
                "not restarting PostgreSQL to load the copy of a logical slot, because commits depend on this standby; a \
                 failover would lose the slot. Start another standby, or run `primacy restart {me}` when commits may pause"
            );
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
        let state = member.get(field::REPLICATION_STATE).known();
        // A member that is being cloned or only restores from the archive neither confirms commits nor streams soon.
        let counts = member.role == "replica"
            && member.state != "creating replica"
            && state.as_deref() != Some("in archive recovery");
        let slots = member.get(field::LOGICAL_SLOTS).known();
        (counts && name != me.as_str()).then(|| OtherStandby {
            name: name.as_str().into(),
            streaming: member.is_streaming() && member.state == "running",
            wants_restart: slots
                .is_some_and(|slots| slots.values().any(|it| *it == SlotHealth::AwaitsRestart)),
        })
    };
    directory.get().members.iter().filter_map(describe).collect()
}
