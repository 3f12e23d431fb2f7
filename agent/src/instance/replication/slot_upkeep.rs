//! One round of upkeep for the slots that the agent manages, on a primary or a standby.

use crate::host::clock::{deadline, now};
use crate::instance::timing::probe_deadline;
use primacy_core::rejoin::WalVolume;
use primacy_core::{Lsn, Span, Time};
use primacy_postgres::{Bytes, Error, Postgres, SlotState, Upstream};
use std::collections::{BTreeMap, BTreeSet};

/// On a primary, a member's slot keeps its `xmin` for this long after its standby has disconnected.
const XMIN_GRACE: Span = Span::secs(5);

/// A streaming standby that cannot read the leader's slots for this long stops retaining WAL for lagging members.
const UNREADABLE_MAX: Span = Span::secs(300);

/// The timeout for the query on the leader, which may try several databases.
const SOURCE_TIMEOUT: Span = Span::secs(12);

/// The role of the local server.
pub(super) enum Server {
    /// A primary, with the flush position of each streaming standby, by slot name.
    Primary(BTreeMap<String, u64>),
    /// A standby, with the server that it replicates from, if any.
    Standby { source: Option<Upstream>, streaming: bool },
}

/// The state kept between rounds while the role stays the same.
#[derive(Debug, Default)]
pub(super) struct Upkeep {
    /// The time until the next round, once the free space is known.
    pub interval: Option<Span>,
    /// Since when each idle slot has had an `xmin`.
    idle_since: BTreeMap<String, Time>,
    /// Since when the leader's slots have been unreadable.
    unreadable_since: Option<Time>,
}

impl Upkeep {
    /// Drops, advances or clears the `xmin` of the slots named in `members`, and on a standby also maintains the
    /// `permanent` ones.
    pub(super) async fn run(
        &mut self,
        postgres: &Postgres,
        server: &Server,
        members: &BTreeSet<String>,
        permanent: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let report = postgres.slot_report(probe_deadline()).await?;
        let wal = WalVolume {
            redo: Lsn(report.redo),
            end: Lsn(report.end),
            segment: report.segment,
            free: report.free,
        };
        self.interval = Some(wal.check_interval());
        let is_standby = matches!(server, Server::Standby { .. });
        let is_managed = |slot: &SlotState| {
            slot.physical && (members.contains(&slot.name) || is_standby && permanent.contains(&slot.name))
        };
        let managed = || report.slots.iter().filter(|slot| is_managed(slot));
        let mut result = Ok(());

        let mut before = std::mem::take(&mut self.idle_since);
        for slot in report.slots.iter().filter(|slot| slot.has_xmin && !slot.active) {
            let since = before.remove(&slot.name);
            self.idle_since.insert(slot.name.clone(), since.unwrap_or_else(now));
            if is_managed(slot) && (is_standby || since.is_some_and(|since| now().since(since) >= XMIN_GRACE))
            {
                result = result.and(postgres.clear_slot_xmin(&slot.name, report.end, probe_deadline()).await);
            } else if is_standby && since.is_none() {
                tracing::warn!(
                    slot = slot.name,
                    "an idle slot on this standby retains WAL and, with hot_standby_feedback, holds back VACUUM on the \
                     primary; drop it if it is no longer needed"
                );
            }
        }

        let positions = self.positions(postgres, server).await;
        let mut released = false;
        for slot in managed() {
            let target = positions.as_ref().filter(|_| !slot.active).and_then(|positions| {
                match positions.get(&slot.name).copied() {
                    Some(position) if !members.contains(&slot.name) => Some(position),
                    position if is_standby => Some(wal.standby_target(position.map(Lsn)).0),
                    // On a primary, an inactive slot has a position only if its member streams without using
                    // the slot. Advance the slot to that position.
                    position => position,
                }
            });
            let restart = target.unwrap_or(0).max(slot.restart_lsn);
            if !permanent.contains(&slot.name) && wal.must_release(Lsn(restart)) {
                tracing::warn!(
                    slot = slot.name, retained = %Bytes(report.end - restart), free = %Bytes(report.free),
                    "dropping a member's slot because it retains more WAL than there is free space; that member will \
                     need the archive or a re-clone"
                );
                result = result.and(postgres.release_slot(&slot.name, probe_deadline()).await);
                released = true;
            } else if restart > slot.restart_lsn {
                result = result.and(postgres.advance_slot(&slot.name, restart, probe_deadline()).await);
            }
        }
        if released {
            // Run a checkpoint to remove the released WAL before the slot is created again. Otherwise a slow
            // standby would make the new slot retain the same WAL.
            result = result.and(postgres.checkpoint(deadline(UNREADABLE_MAX)).await);
        }
        result
    }

    /// The WAL position that each slot's consumer has reached, by slot name. With `None`, no slot is
    /// advanced, because a failover may be imminent.
    async fn positions(&mut self, postgres: &Postgres, server: &Server) -> Option<BTreeMap<String, u64>> {
        let (source, streaming) = match server {
            Server::Primary(followers) => return Some(followers.clone()),
            Server::Standby { source, streaming } => (source, *streaming),
        };
        let since = self.unreadable_since.take();
        if let Some(source) = source {
            match postgres.source_slots(source, deadline(SOURCE_TIMEOUT)).await {
                Ok(positions) => return Some(positions),
                Err(error) if streaming && since.is_none() => tracing::warn!(
                    %error,
                    "could not read the leader's slots, so the local ones stay in place; if this persists, check the \
                     access of the rewind role"
                ),
                Err(_) => {}
            }
        }
        self.unreadable_since = streaming.then(|| since.unwrap_or_else(now));
        self.unreadable_since.filter(|since| now().since(*since) >= UNREADABLE_MAX).map(|_| BTreeMap::new())
    }
}
