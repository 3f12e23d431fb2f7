//! Collects the facts for the choice between crash recovery and a failover.

use crate::host::clock::{deadline, now, span};
use crate::instance::context::Context;
use crate::instance::convert::wal_position;
use crate::instance::replication::slot_survival::{ask_standbys, consumers_slots, inventory};
use crate::instance::timing::probe_deadline;
use crate::peer::client::{Credentials, PeerClient};
use crate::peer::successor::SuccessorFinder;
use primacy_core::instance::Instance;
use primacy_core::policy::crash::{Crash, Loss};
use primacy_core::quorum::Quorum;
use primacy_core::{Lsn, Name, Node, Position};
use primacy_postgres::SlotList;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;

/// The longest that recovery is delayed by a standby that does not answer.
const QUERY_TIMEOUT: Duration = Duration::from_millis(700);

/// Whether the leader should release its lease instead of restarting the server that the last probe found as `instance`.
pub(super) async fn prefers_failover(ctx: &Context, instance: &Instance) -> bool {
    let settings = ctx.settings();
    let Instance::Stopped { data, clean: false, .. } = instance else { return false };
    let Some(quorum) = ctx.with_node(active_quorum).flatten().filter(|_| settings.crash_failover) else {
        return false;
    };
    let Ok(redo) = ctx.postgres.redo_lsn(probe_deadline()).await else { return false };
    let crash = Crash::new(data.position.lsn.0.saturating_sub(redo), false);
    if !crash.may_fail_over(&quorum) {
        return false;
    }
    let scope = settings.scope.clone();
    let Ok(credentials) = tokio::task::spawn_blocking(move || Credentials::load(&settings.rest)).await else {
        return false;
    };
    let client = Rc::new(PeerClient::new(&scope, watch::channel(credentials).1));
    let (names, asked): (Vec<Name>, _) = (quorum.members.keys().cloned().collect(), now());
    let finder = SuccessorFinder::new(ctx.status.clone(), ctx.directory.clone(), client);
    let (answers, standbys) = tokio::join!(
        finder.candidacies(&names, QUERY_TIMEOUT),
        ask_standbys(ctx, &quorum, deadline(span(QUERY_TIMEOUT)))
    );
    let has_successor = ctx.with_node(|node| node.find_successor(asked, 0, &answers)).flatten().is_some();
    if !(has_successor && crash.prefers_failover(&quorum, &answers)) {
        tracing::info!(
            electable = names.len(),
            answered = answers.len(),
            "starting crash recovery instead of a failover, because too few standbys answer or one has much WAL to replay"
        );
        return false;
    }
    if let Some(reason) = possible_loss(ctx, &quorum, data.position, &standbys).await {
        tracing::info!("starting crash recovery instead of a failover, because {reason}");
        return false;
    }
    tracing::warn!(
        "crash recovery would replay {} MB of WAL; treating the start as timed out, and failing over to a synchronous \
         standby, which has every commit and slot. Set primary_start_timeout to wait for the recovery",
        crash.replay_bytes >> 20
    );
    true
}

/// Describes what a failover may lose of the data directory, whose WAL ends at `end`.
async fn possible_loss(
    ctx: &Context,
    quorum: &Quorum,
    end: Position,
    standbys: &BTreeMap<Name, SlotList>,
) -> Option<String> {
    let mut known = match consumers_slots(ctx) {
        Ok(slots) => inventory(ctx, &slots, standbys),
        Err(error) => return Some(format!("the replication slots cannot be read: {error}")),
    };
    // A standby may have received only a part of a record, so the search starts at the end of a replayed one.
    let surviving = known.surviving_end(quorum);
    if let Some(from) = standbys.values().map(|list| list.replayed).filter(|lsn| *lsn <= surviving.0).max() {
        match ctx.postgres.commits_end(from, wal_position(end), probe_deadline()).await {
            Ok(lsn) => known.commits_end = Some(Lsn(lsn)),
            Err(error) => return Some(format!("the WAL that the standbys lack cannot be read: {error}")),
        }
    }
    Some(match known.loss(quorum)? {
        Loss::Commit => format!("the standbys may lack a commit after {surviving}"),
        Loss::Slot { slot, standby } => format!("{standby} has no ready copy of slot {slot}"),
        _ => "the WAL positions of the standbys are unknown".to_owned(),
    })
}

/// The quorum of a leader that reaches etcd, and whose server no operator is restarting.
fn active_quorum(node: &Node) -> Option<Quorum> {
    let (record, lease) = (node.view().rule.as_ref()?, node.lease()?);
    let undisturbed = !(node.is_paused() || node.is_restarting() || node.is_in_failsafe());
    (record.epoch == lease.epoch && undisturbed).then(|| record.quorum.clone())
}
