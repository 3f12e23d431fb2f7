//! Bringing a copy back that was away: rewinds, and what is moved aside.

use super::{InstanceManager, LOOK, failure, saved, unsaved};
use crate::host::clock::{instant, now};
use primacy_core::instance::{Failure, Instance, Operation, PersistentState};
use primacy_core::store::View;
use primacy_core::{Epoch, Name, Node, Span, lineage, rejoin};
use primacy_postgres::{Forks, Instant, Position, Upstream};

/// How long a new primary's checkpoint may take. One that isn't done by then goes on in PostgreSQL all the same.
const CHECKPOINT: Span = Span::secs(3_600);

/// A copy that can't be recovered for so long isn't going to be rewound.
const UNRECOVERED_MAX: Span = Span::secs(300);

impl InstanceManager {
    /// Brings the copy back to the history of a primary. The marker is durable before the first byte changes that isn't of
    /// its own history, and goes when the copy is whole again, under its new name.
    pub(super) async fn rewind(&self, from: &Name, order: &Operation) -> Result<(), Failure> {
        let (source, by) = (self.upstream(from)?, instant(order.until));
        let data_dir = &self.settings.postgres.data_dir;
        self.postgres.end_leftovers(by).await.map_err(failure)?;
        self.describe(&format!("rewound to the history of {from}"), order.left, half(order)).await;
        let begin = || saved::begin_mending(data_dir, &order.saved);
        match self.postgres.rewind(&source, order.epoch.0, begin, by).await {
            Ok(()) => {
                self.unrecovered.set(None);
                let whole = PersistentState { mending: false, ..order.saved.clone() };
                let identity = saved::identity(&whole).map_err(|why| unsaved(why.into()))?;
                self.postgres.set_identity(&identity).await.map_err(failure)?;
                saved::forget_mending(data_dir).map_err(unsaved)
            }
            // It may be in pieces: the marker stays, if there is one.
            Err(error) if error.is_interrupted_rewind() => Err(failure(error)),
            // It may lie in what will pass: no room, no memory, a limit. Another copy would meet the same.
            Err(error @ primacy_postgres::Error::Unrecovered(_)) => {
                let since = self.unrecovered.get().unwrap_or_else(now);
                self.unrecovered.set(Some(since));
                let lasts = now().since(since) >= UNRECOVERED_MAX;
                if lasts {
                    self.unrecovered.set(None);
                    tracing::warn!(%error, "this copy can't be recovered, so it can't be rewound");
                }
                Err(if lasts { Failure::Hopeless } else { failure(error) })
            }
            // The data are still their own.
            Err(error) => {
                saved::forget_mending(data_dir).map_err(unsaved)?;
                self.end_leftovers().await;
                let may_retry = !matches!(error, primacy_postgres::Error::Unrewindable(_));
                if may_retry && self.is_refused_too_long(&source, by).await {
                    tracing::warn!(%error, "the leader accepts no SQL session for pg_rewind; re-cloning instead");
                    return Err(Failure::Hopeless);
                }
                Err(failure(error))
            }
        }
    }

    /// Waits for a source that could be cloned to accept a session for `pg_rewind`. Returns whether that timed out.
    async fn is_refused_too_long(&self, source: &Upstream, by: Instant) -> bool {
        let (since, mut timeout) = (now(), None);
        while self.postgres.source_refuses_rewind(source, by).await {
            if timeout.is_none() {
                let limit = rejoin::rewind_timeout(self.postgres.data_bytes(by).await.unwrap_or(0));
                tracing::warn!(
                    "the leader accepts no SQL session for pg_rewind: check the rewind role's password, grants and \
                     pg_hba.conf line, and free connection slots; re-cloning in {limit} otherwise"
                );
                timeout = Some(limit);
            }
            if Some(now().since(since)) >= timeout {
                return true;
            }
            tokio::time::sleep_until(instant(now() + Span::secs(1))).await;
        }
        false
    }

    /// Lets a former primary start after an abandoned rewind: its recovery has only extended its own timeline.
    pub(super) fn accept_own_recovery(&self) -> Result<(), Failure> {
        let Some(end) = self.postgres.end_before_recovery().map_err(failure)? else { return Ok(()) };
        let has_led = |node: &Node| {
            node.view().epochs.get(&Epoch(end.timeline)).is_some_and(|it| it.holder == self.settings.name)
        };
        let has_led = self.board.lock().node.as_ref().is_some_and(has_led);
        let is_on_it = self.last.borrow().data().is_some_and(|data| data.position.epoch.0 == end.timeline);
        if has_led && is_on_it { self.postgres.accept_local_wal().map_err(failure) } else { Ok(()) }
    }

    /// Moves the data directory aside, with all that is known about it.
    pub(super) async fn set_aside(&self, order: &Operation) -> Result<(), Failure> {
        let by = instant(order.until);
        self.postgres.end_leftovers(by).await.map_err(failure)?;
        let may = || self.board.lock().node.as_ref().is_none_or(|node| node.may_quarantine(order, now()));
        if !may() {
            // Nothing is told as lost that stays.
            return Err(Failure::TooLate);
        }
        // The whole timeline then counts as diverged. The actual loss was reported before the recovery.
        let abandoned = matches!(*self.last.borrow(), Instance::Stopped { signal: false, .. })
            && matches!(self.postgres.end_before_recovery(), Ok(Some(_)));
        let left = order.left.filter(|_| !abandoned);
        let why = match (&*self.last.borrow(), left) {
            _ if abandoned => "recovery for an abandoned rewind wrote local WAL".to_owned(),
            (Instance::Incomplete, _) => "half-made: a copy or a rewind was interrupted".to_owned(),
            (_, Some(left)) => format!("it left the elected history at {left}"),
            (_, None) => {
                "another copy takes its place: as asked, or because WAL that it needs is gone".to_owned()
            }
        };
        let aside = self.describe(&why, left, half(order)).await;
        if !aside.partial
            && let Err(error) = self.postgres.spool_before_removal(aside.left_at).await
        {
            tracing::warn!(%error, "unarchived WAL remains only in the data directory that is moved aside");
        }
        let aside = self.postgres.set_aside(&aside, may, by).await.map_err(failure)?;
        tracing::warn!(path = %aside.display(), "moved the data directory aside");
        saved::forget_mending(&self.settings.postgres.data_dir).map_err(unsaved)
    }

    /// Whatever an agent before this one has left at work on the data directory.
    pub(super) async fn end_leftovers(&self) {
        if let Err(error) = self.postgres.end_leftovers(instant(now() + LOOK)).await {
            tracing::error!(%error, "an earlier agent's programs are still at work on the data directory");
        }
    }

    /// Opens the archive, and begins a checkpoint: nobody can be rewound to this primary before it is written.
    pub(super) async fn settle(&self, by: Instant) -> Result<(), Failure> {
        // Names and passwords may be other ones by now than when the roles were made. Somebody may have locked them.
        self.postgres.ensure_roles(std::time::Duration::ZERO).await;
        // The command for a primary's archive may be among its settings.
        self.postgres.lead(by).await.map_err(failure)?;
        self.archiver.open(by).await.map_err(failure)?;
        if !matches!(*self.last.borrow(), Instance::Primary { checkpointed: true, .. }) {
            let postgres = self.postgres.clone();
            tokio::spawn(async move {
                if let Err(error) = postgres.checkpoint(instant(now() + CHECKPOINT)).await {
                    tracing::warn!(%error, "the checkpoint after the promotion");
                }
            });
        }
        Ok(())
    }

    /// The elected history, as far as it is known here: only its timelines are fetched from the archive.
    pub(super) fn history(&self) -> Forks {
        let seen = self.board.lock();
        seen.node.as_ref().map(|node| elected(node.view())).unwrap_or_default()
    }
}

/// Half of the time that is left for an order.
fn half(order: &Operation) -> Instant {
    instant(now() + Span(order.until.since(now()).0 / 2))
}

/// The way to the present reign, with the place where each timeline left the one before.
fn elected(view: &View) -> Forks {
    let steps = lineage::path(view, view.epoch()).unwrap_or_default();
    let fork = |epoch: Epoch| view.epochs.get(&epoch)?.fork;
    let steps = steps.into_iter().filter_map(|(epoch, _)| {
        let fork = fork(epoch)?;
        Some((epoch.0, Position { timeline: fork.epoch.0, lsn: fork.lsn.0 }))
    });
    steps.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::store::{EpochRecord, LeaseRecord, Record};
    use primacy_core::{Incarnation, Lsn, MachineId, Nonce, Revision};

    #[test]
    fn only_what_was_elected_is_history() {
        let mut view = View::default();
        let at = |epoch, lsn| primacy_core::Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        for (epoch, fork) in [(1, Some(at(0, 0))), (2, None), (3, Some(at(1, 100)))] {
            let (epoch, holder, nonce) = (Epoch(epoch), "a".into(), Nonce(1));
            let record = EpochRecord { epoch, holder, nonce, fork, checkpointed: false };
            view.put(Record::Epoch(record), Revision(1));
        }
        assert_eq!(elected(&view), Forks::new());
        let (epoch, holder, ttl) = (Epoch(3), "a".into(), Span::secs(5));
        let (boot, machine, nonce) = (Incarnation(1), MachineId(0), Nonce(1));
        let suspect_after = Span::ZERO;
        let reign = LeaseRecord { epoch, holder, boot, machine, nonce, ttl, suspect_after, released: None };
        view.put(Record::Reign(reign), Revision(2));
        let place = |timeline, lsn| Position { timeline, lsn };
        assert_eq!(elected(&view), Forks::from([(1, place(0, 0)), (3, place(1, 100))]));
    }
}
