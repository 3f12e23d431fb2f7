//! Collects the facts for the choice between crash recovery and a failover.

use crate::host::clock::now;
use crate::instance::context::Context;
use crate::instance::timing::probe_deadline;
use crate::peer::client::{Credentials, PeerClient};
use crate::peer::successor::SuccessorFinder;
use primacy_core::instance::Instance;
use primacy_core::policy::crash::Crash;
use primacy_core::quorum::Quorum;
use primacy_core::{Name, Node};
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
    let has_asynchronous_sessions = !ctx.status.lock().opted_out.is_empty();
    let crash = Crash::new(data.position.lsn.0.saturating_sub(redo), has_asynchronous_sessions);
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
    let answers = finder.candidacies(&names, QUERY_TIMEOUT).await;
    let has_successor = ctx.with_node(|node| node.find_successor(asked, 0, &answers)).flatten().is_some();
    let fails_over = has_successor && crash.prefers_failover(&quorum, &answers);
    if fails_over {
        tracing::warn!(
            "crash recovery would replay {} MB of WAL; treating the start as timed out, and failing over to a \
             synchronous standby. Set primary_start_timeout to wait for the recovery",
            crash.replay_bytes >> 20
        );
    } else {
        tracing::info!(
            electable = names.len(),
            answered = answers.len(),
            "starting crash recovery instead of a failover, because too few standbys answer or one has much WAL to replay"
        );
    }
    fails_over
}

/// The quorum of a leader that reaches etcd, and whose server no operator is restarting.
fn active_quorum(node: &Node) -> Option<Quorum> {
    let (record, lease) = (node.view().rule.as_ref()?, node.lease()?);
    let undisturbed = !(node.is_paused() || node.is_restarting() || node.is_in_failsafe());
    (record.epoch == lease.epoch && undisturbed).then(|| record.quorum.clone())
}
