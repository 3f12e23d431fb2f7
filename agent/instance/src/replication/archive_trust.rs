//! Keeps a standby from restoring another server's WAL, which may be in the archive under the name of one of the cluster's segments,
//! and from streaming WAL that a point-in-time recovery has abandoned.

use crate::archive::shared_timelines;
use crate::context::Context;
use primacy_core::archive::precedes_recovery;
use primacy_core::{Epoch, Node, Span, Time};
use primacy_member::host::clock::now;
use primacy_postgres::{Error, Position, TimelineHistory};
use std::cell::Cell;

/// How long a new leader may take to report that its timeline number is in use.
const REPORT_TIME: Span = Span::secs(10);

/// The smallest size of a WAL segment.
const SEGMENT_MIN: u64 = 1 << 20;

/// Decides which timelines a standby fetches from the archive.
#[derive(Default)]
pub(super) struct ArchiveTrust {
    /// A timeline that the standby is about to enter, and until when it is not fetched.
    new: Cell<Option<(Epoch, Time)>>,
    /// The first timeline that was last left out, and the last result of [`needs_archive`].
    applied: Cell<(Option<Epoch>, bool)>,
    /// The limit that was last written, if that has succeeded.
    limit: Cell<Option<Option<Position>>>,
}

impl ArchiveTrust {
    /// Records that the standby now follows the leader of a later `timeline` than its own.
    pub(super) fn enter(&self, timeline: Epoch) {
        self.new.set(Some((timeline, now() + REPORT_TIME)));
    }

    /// Whether [`history`](Self::history) would now give another result.
    pub(super) fn has_changed(&self, ctx: &Context) -> bool {
        (self.first_excluded(ctx), needs_archive(ctx)) != self.applied.get()
    }

    /// The timelines to fetch. If some are left out, a timeline that has no files takes their place, so that the last of the others
    /// still ends at its switch point.
    pub(super) fn history(&self, ctx: &Context) -> TimelineHistory {
        let mut history = ctx.elected_history();
        let first = self.first_excluded(ctx);
        self.applied.set((first, needs_archive(ctx)));
        let excluded = first.map(|first| history.split_off(&first.0)).unwrap_or_default();
        history.extend(excluded.into_values().min_by_key(|fork| fork.lsn).map(|fork| (u32::MAX, fork)));
        history
    }

    /// Keeps the standby from restoring segments that the leader has not completed. In maintenance mode, the primary may be running
    /// without an agent that publishes its position.
    pub(super) async fn limit(&self, ctx: &Context) -> Result<(), Error> {
        let end = |node: &Node| {
            let lsn = node.published_wal_end().0 / SEGMENT_MIN * SEGMENT_MIN;
            let is_known = !node.is_paused() || node.is_leader_current(now());
            is_known.then_some(Position { timeline: node.view().epoch().0, lsn })
        };
        let limit = ctx.with_node(end).filter(|_| ctx.settings().postgres.restore_command.is_some());
        if let Some(end) = limit.filter(|_| self.limit.take() != limit) {
            ctx.postgres.limit_restore(end).await?;
        }
        self.limit.set(limit);
        Ok(())
    }

    /// Whether the last [`history`](Self::history) must come from the archive alone.
    pub(crate) fn forbids_streaming(&self) -> bool {
        self.applied.get().1
    }

    fn first_excluded(&self, ctx: &Context) -> Option<Epoch> {
        ctx.settings().postgres.restore_command.as_ref()?;
        let new = self
            .new
            .get()
            .filter(|(_, until)| now() < *until && !needs_archive(ctx))
            .map(|(timeline, _)| timeline);
        let elected = || ctx.with_node(|node| primacy_core::archive::History::elected(node.view())).flatten();
        shared_timelines(&ctx.directory, elected).into_iter().chain(new).min()
    }
}

/// Whether this standby must restore from the archive alone.
fn needs_archive(ctx: &Context) -> bool {
    let must_restore = |node: &Node| {
        let view = node.view();
        node.instance().data().is_some_and(|data| precedes_recovery(view, view.epoch(), data.position.epoch))
    };
    ctx.settings().postgres.restore_command.is_some() && ctx.with_node(must_restore) == Some(true)
}
