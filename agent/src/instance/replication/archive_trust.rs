//! Keeps a standby from restoring another server's WAL, which may be in the archive under the number of an elected timeline.

use crate::host::clock::now;
use crate::instance::archive::shared_timelines;
use crate::instance::context::Context;
use primacy_core::{Epoch, Span, Time};
use primacy_postgres::TimelineHistory;
use std::cell::Cell;

/// How long a new leader may take to report that its timeline number is in use.
const REPORT_TIME: Span = Span::secs(10);

/// Decides which timelines a standby fetches from the archive.
#[derive(Default)]
pub(super) struct ArchiveTrust {
    /// A timeline that the standby is about to enter, and until when it is not fetched.
    new: Cell<Option<(Epoch, Time)>>,
    /// The first timeline that was last left out.
    applied: Cell<Option<Epoch>>,
}

impl ArchiveTrust {
    /// Records that the standby now follows the leader of a later `timeline` than its own.
    pub fn enter(&self, timeline: Epoch) {
        self.new.set(Some((timeline, now() + REPORT_TIME)));
    }

    /// Whether [`history`](Self::history) would now give another result.
    pub fn has_changed(&self, ctx: &Context) -> bool {
        self.first_excluded(ctx) != self.applied.get()
    }

    /// The timelines to fetch. If some are left out, a timeline that has no files takes their place, so that the last of the others
    /// still ends at its switch point.
    pub fn history(&self, ctx: &Context) -> TimelineHistory {
        let (mut history, first) = (ctx.elected_history(), self.first_excluded(ctx));
        self.applied.set(first);
        let excluded = first.map(|first| history.split_off(&first.0)).unwrap_or_default();
        history.extend(excluded.into_values().min_by_key(|fork| fork.lsn).map(|fork| (u32::MAX, fork)));
        history
    }

    fn first_excluded(&self, ctx: &Context) -> Option<Epoch> {
        ctx.settings().postgres.restore_command.as_ref()?;
        let new = self.new.get().filter(|(_, until)| now() < *until).map(|(timeline, _)| timeline);
        let elected = || ctx.with_node(|node| primacy_core::archive::History::elected(node.view())).flatten();
        shared_timelines(&ctx.directory, elected).into_iter().chain(new).min()
    }
}
