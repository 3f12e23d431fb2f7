//! Notices a standby that receives WAL, but replays none.

use crate::context::Context;
use primacy_core::instance::Instance;
use primacy_core::{Lsn, Time};
use primacy_member::host::clock::now;
use primacy_member::status::{Details, Writer};
use std::cell::Cell;

pub(super) struct ReplayWatch {
    stalled_since: Writer<Option<Time>>,
    replayed: Cell<Option<Lsn>>,
}

impl ReplayWatch {
    pub(super) fn new(ctx: &Context) -> ReplayWatch {
        ReplayWatch { stalled_since: ctx.status.replay_stalled_since.writer(), replayed: Cell::default() }
    }

    /// Records the result of a probe. Without a stream, the WAL can end within a record, which is never replayed.
    pub(super) fn observe(&self, ctx: &Context, instance: &Instance, details: &Details) {
        let streams = matches!(instance, Instance::Standby { streaming: true, ready: true, .. });
        let is_held_back = details.paused || ctx.status.delay.get().delayed;
        let has_advanced = self.replayed.replace(details.replayed) != details.replayed;
        let is_stalled = streams && !is_held_back && !has_advanced && details.replayed < details.received;
        if is_stalled != self.stalled_since.get().is_some() {
            self.stalled_since.set(is_stalled.then(now));
        }
    }
}
