//! Keeps a member from reading its leader's WAL, or the archive, until that is known to continue its own. This applies in a standby
//! cluster, and to a member that has missed the cluster's promotion.

use super::history_check::{LocalHistory, SourceCheck, difference, must_verify};
use crate::context::Context;
use primacy_core::Name;
use primacy_core::instance::Instance;
use primacy_core::policy::standby_cluster::Verdict;
use primacy_member::status::Writer;
use primacy_postgres::{RestoreChoice, WalSources};
use std::cell::Cell;
use std::rc::Rc;

/// The checks of a member's sources.
pub(super) struct LeaderCheck {
    ctx: Context,
    verdict: Rc<Writer<Option<Verdict>>>,
    leader: SourceCheck,
    archive: SourceCheck,
    was_streaming: Cell<bool>,
    /// PostgreSQL was last configured without one of its sources.
    restricts: Cell<bool>,
}

impl LeaderCheck {
    pub(super) fn new(ctx: Context, verdict: Rc<Writer<Option<Verdict>>>) -> LeaderCheck {
        let (leader, archive, was_streaming, restricts) = Default::default();
        LeaderCheck { ctx, verdict, leader, archive, was_streaming, restricts }
    }

    pub(super) fn reset(&self) {
        self.leader.reset();
        self.archive.reset();
        self.was_streaming.take();
    }

    /// Whether the member has diverged from its leader.
    pub(super) fn has_failed(&self) -> bool {
        self.leader.has_failed()
    }

    /// Whether the next probe may be able to open a source.
    pub(super) fn is_running(&self) -> bool {
        self.leader.is_running() || self.archive.is_running()
    }

    /// Removes the sources that are not verified.
    pub(super) fn restrict(&self, sources: &mut WalSources) {
        let own = self.ctx.with_node(|node| node.instance().data().cloned()).flatten();
        let applies = own.map_or(self.ctx.is_standby_cluster(), |own| must_verify(&self.ctx, &own));
        self.restricts.set(applies);
        if applies && !self.leader.has_passed() {
            sources.upstream = None;
        }
        if applies && (self.leader.has_failed() || !self.archive.admits_archive(self.leader.has_passed())) {
            sources.restore = RestoreChoice::Unfiltered(String::new());
        }
    }

    /// Advances the checks of the archive and, if the member `streams`, of `leader`. Returns whether the sources may change.
    pub(super) async fn poll(&self, leader: &Name, instance: &Instance, streams: bool) -> bool {
        let Instance::Standby { data, streaming, .. } = instance else { return false };
        if !must_verify(&self.ctx, data) {
            self.reset();
            self.verdict.set(None);
            return self.restricts.get();
        }
        // A standby leader that is re-cloned returns with another history, before the store says so.
        let is_interrupted = self.was_streaming.replace(*streaming) && !streaming;
        if is_interrupted {
            self.leader.reset();
        }
        let local = LocalHistory::new(&self.ctx, data);
        let command = self.ctx.settings().postgres.restore_command.clone();
        let changed = self.archive.poll_archive(local.clone(), command).await;
        let Some(source) = self.ctx.upstream(leader).ok().filter(|_| streams) else { return changed };
        let is_new = self.leader.poll(async move { local.check_member(&source).await }).await;
        self.verdict.set(self.leader.verdict());
        if let Some(how) = self.leader.verdict().and_then(difference).filter(|_| is_new) {
            tracing::warn!("this member has diverged from {leader} {how}");
        }
        changed || is_new || is_interrupted
    }
}
