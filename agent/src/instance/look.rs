//! Looks at the instance: what the core gets to know, and what is kept true between two orders.

use super::{AGAIN, BUSY, InstanceManager, LOOK, failure};
use crate::host::clock::{instant, now};
use crate::status::Details;
use primacy_core::instance::{Data, Foreign, Instance, Observation};
use primacy_core::quorum::SyncStandbys;
use primacy_core::{Epoch, Lsn, Name, Position, Span, SystemId};
use primacy_postgres::{Error, Found as AtRest, Probe, waits_for_others};
use std::sync::Arc;

/// The pause between two looks when nothing has happened to the instance for a while, at most.
const IDLE: Span = Span::secs(1);

/// How long that lasts.
const BUSY_FOR: Span = Span::secs(5);

/// The pause between two looks at an instance that doesn't run: only its data directory could change.
const DOWN: Span = Span::secs(10);

/// Storage counts as full once it has been so for this long.
const FULL_FOR: Span = Span::secs(3);

impl InstanceManager {
    /// Looks at the instance, and tells the board what only others want to know.
    pub(super) async fn look(&self) -> Observation {
        let (mut instance, details) = self.examine().await.unwrap_or_else(|error| {
            self.complain(&error.to_string());
            (Instance::Unknown, Details::default())
        });
        let saved = self.saved();
        if let Err(error) = &saved
            && instance != Instance::Unknown
        {
            self.complain(&format!("{error:#}"));
        }
        match &saved {
            Err(_) => instance = Instance::Unknown,
            Ok(saved) if saved.mending => instance = half_mended(instance),
            Ok(_) => {}
        }
        match instance {
            Instance::Unknown => {}
            _ if self.say_what_is_missing() => {}
            _ => self.complaint.forget(),
        }
        if instance.is_running() {
            self.unrecovered.set(None);
            let watched = self.settings.core.health_age > Span::ZERO;
            self.storage.look(watched && matches!(instance, Instance::Primary { .. }));
        }
        self.note_volume(&instance);
        self.drought.borrow_mut().see(&instance, now());
        if matches!(instance, Instance::Standby { streaming: true, .. }) && !self.drought.borrow().is_on() {
            // What held for one break needn't hold for the next.
            self.forget_wal();
        }
        self.runs.set(instance.is_running());
        self.board.lock().details = Details { guard_weak: self.guard.weak(), ..details };
        if self.last.borrow().is_running() != instance.is_running()
            || !same_kind(&self.last.borrow(), &instance)
        {
            self.changed.set(now());
        }
        self.last.replace(instance.clone());
        self.outdated.set(false);
        Observation { instance, saved: saved.ok(), full: self.is_full() }
    }

    /// Probes by SQL, and falls back to files and processes.
    async fn examine(&self) -> Result<(Instance, Details), Error> {
        let by = instant(now() + LOOK);
        let probe = || self.postgres.probe(self.postgres.brief_deadline(by));
        // Asking the server is cheaper than searching the process table; that it is gone is told by the guard.
        let probed = if self.runs.get() { Some(probe().await) } else { None };
        if !matches!(probed, Some(Ok(_))) && !self.guard.any_left().await {
            self.report_exit();
            return Ok((self.at_rest(self.postgres.inspect(by).await?), Details::default()));
        }
        if matches!(probed, Some(Ok(_))) || self.postgres.postmaster().is_some() {
            self.exits.borrow_mut().running();
        }
        let probed = match probed {
            Some(probed) => probed,
            None => probe().await,
        };
        match probed {
            Ok(standing) => {
                self.check_health(&standing, by).await?;
                self.without_sql.forget();
                Ok((self.running(&standing), details(&standing)))
            }
            Err(error) => {
                self.check_health_without_sql(&error, by).await?;
                self.examine_without_sql(&error).await
            }
        }
    }

    /// The synchronous standbys, if the agent has set them.
    pub(super) fn own_acks(&self, acks: Option<&primacy_postgres::Acks>) -> SyncStandbys {
        // Once the mode is over, what the user has set elsewhere may look the same; but that is none that could be relied on.
        let ours = || self.settings.core.acks > 0 || waits_for_others(&self.settings.postgres.data_dir);
        let acks = acks.filter(|acks| acks.needed > 0 && ours()).map(|acks| SyncStandbys {
            members: acks.members.iter().map(|name| Name::from(name.as_str())).collect(),
            needed: acks.needed,
        });
        acks.unwrap_or_default()
    }

    /// Whether there is no room for more, which is said once.
    fn is_full(&self) -> bool {
        let full = self.storage.is_full(FULL_FOR);
        if full != self.full.replace(full) {
            let at = self.settings.postgres.data_dir.display();
            if full {
                tracing::error!("the volume of {at} or its pg_wal is full or about to be: make room");
            } else {
                tracing::info!("there is room again for {at}");
            }
        }
        full
    }

    fn complain(&self, why: &str) {
        if let Some(unsaid) = self.complaint.is_due(now(), why) {
            tracing::warn!(unsaid, "could not look at the instance: {why}");
        }
    }

    /// A standby that replays no more because its limits are lower than the primary's would end when it is promoted: it is
    /// started anew, with higher ones (hazard K01).
    pub(super) async fn keep_up(&self) {
        if !self.board.lock().details.paused || self.is_paused() {
            return;
        }
        match self.postgres.is_outgrown(instant(now() + LOOK)).await {
            Ok(false) => {}
            Ok(true) => {
                tracing::warn!(
                    "replay stands still, as limits are lower than the primary's: starts anew with its own"
                );
                if let Err(error) = self.postgres.interrupt() {
                    tracing::warn!(%error, "could not stop PostgreSQL");
                }
            }
            Err(error) => tracing::warn!(%error, "could not compare the limits with the primary's"),
        }
    }

    /// What was ordered is kept true: the source may have moved, or PostgreSQL may not have heard of it.
    ///
    /// Only between two orders: one may just be about to close it.
    pub(super) async fn keep_following(&self) {
        let Some((name, _)) = self.source.borrow().clone() else { return };
        let Some(lasts) = self.drought.borrow_mut().lasts(now()) else { return };
        let again = match self.upstream(&name) {
            Ok(source) => {
                let by = instant(now() + LOOK);
                self.look_for_wal(&source).await;
                self.postgres.follow(&source, &self.history(), by).await.map_err(failure)
            }
            Err(why) => Err(why),
        };
        if !self.drought.borrow_mut().is_to_be_said(now()) {
            return;
        }
        let (seconds, log) = (lasts.0 / Span::secs(1).0, self.postgres.log());
        let said = self.postgres.last_failure().unwrap_or_default();
        let (source, log) = (name.as_str(), log.display());
        let search = self.search.borrow();
        let doubt = search.doubt();
        match again {
            // PostgreSQL begins no stream then (hazard C33), and it isn't for us to undo: somebody may be saving rows.
            _ if self.board.lock().details.paused => {
                tracing::warn!(
                    source,
                    seconds,
                    "no WAL arrives: replay is paused, until pg_wal_replay_resume()"
                )
            }
            Ok(()) => {
                tracing::warn!(source, seconds, said, doubt, %log, "no WAL arrives: told PostgreSQL again")
            }
            Err(why) => tracing::warn!(source, seconds, %why, said, doubt, %log, "no WAL arrives"),
        }
    }

    fn at_rest(&self, found: AtRest) -> Instance {
        let path = self.settings.postgres.data_dir.display();
        // What stays as it is needn't be told at each look.
        let is_news = self.last.borrow().data().is_some() || *self.last.borrow() == Instance::Unknown;
        match found {
            AtRest::Absent => Instance::Absent,
            AtRest::Foreign(why) => {
                if is_news {
                    tracing::error!("{path}: {why}");
                }
                Instance::Foreign(match why {
                    primacy_postgres::Foreign::NotPostgres => Foreign::NotPostgres,
                    primacy_postgres::Foreign::OtherVersion => Foreign::OtherVersion,
                })
            }
            // Copies are made beside their place: what lies here with its description was whole.
            AtRest::Incomplete(why) if self.postgres.identity().is_some() => {
                if is_news {
                    tracing::error!(%path, why, "the data directory is damaged");
                }
                Instance::Foreign(Foreign::Damaged)
            }
            AtRest::Incomplete(why) => {
                tracing::warn!(%path, why, "the data directory is incomplete");
                Instance::Incomplete
            }
            AtRest::Present(present) => Instance::Stopped {
                data: data(present.system_id, present.position, &present.forks),
                clean: present.clean,
                signal: present.signal,
            },
        }
    }

    fn running(&self, standing: &Probe) -> Instance {
        if self.foreign.get() {
            return Instance::Foreign(Foreign::RunsElsewhere);
        }
        let data = data(standing.system_id, standing.position, &standing.forks);
        if standing.in_recovery {
            let source = self.source.borrow().clone();
            // While replay is paused no WAL arrives anyway, and somebody may be saving rows.
            let starved = source.is_some() && self.starved.get() && !standing.streaming && !standing.paused;
            return Instance::Standby { data, source, streaming: standing.streaming, ready: true, starved };
        }
        let followers = standing.followers.iter();
        let followers = followers.map(|(name, lsn)| (Name::from(name.as_str()), Lsn(*lsn))).collect();
        let checkpointed = standing.checkpoint == standing.position.timeline;
        let acks = self.own_acks(standing.acks.as_ref());
        Instance::Primary { data, followers, checkpointed, acks }
    }

    /// How long to wait for something to happen before looking again.
    pub(super) fn pause(&self) -> Span {
        let idle = Span(u64::try_from(self.settings.loop_wait.as_micros()).unwrap_or(u64::MAX)).min(IDLE);
        if !self.runs.get() && *self.last.borrow() != Instance::Unknown && !self.is_paused() {
            DOWN
        } else if now().since(self.changed.get()) < BUSY_FOR || self.restore_watch.borrow().is_urgent() {
            let last = self.last.borrow();
            let waits =
                matches!(&*last, Instance::Primary { acks, .. } if *acks == SyncStandbys::block_commits());
            // No commit is acknowledged before it was seen that others have all.
            if waits { AGAIN } else { BUSY }
        } else {
            idle
        }
    }
}

pub(super) fn data(
    system: u64,
    position: primacy_postgres::Position,
    forks: &primacy_postgres::Forks,
) -> Data {
    let place = |position: primacy_postgres::Position| Position {
        epoch: Epoch(position.timeline),
        lsn: Lsn(position.lsn),
    };
    let forks = forks.iter().map(|(timeline, fork)| (Epoch(*timeline), place(*fork))).collect();
    Data { system: SystemId(system), position: place(position), forks: Arc::new(forks) }
}

fn details(standing: &Probe) -> Details {
    Details {
        server_version: Some(standing.server_version),
        postmaster_start_time: Some(standing.started.clone()),
        received: standing.in_recovery.then_some(Lsn(standing.position.lsn)),
        replayed: standing.in_recovery.then_some(Lsn(standing.replayed)),
        replayed_timestamp: standing.replayed_until.clone(),
        paused: standing.paused,
        replication: standing.senders.clone(),
        ..Details::default()
    }
}

/// What is found where a marker says that a copy is being mended: half of two, whatever it looks like; its WAL may not
/// even be readable. Where nothing is left it was moved aside, and whoever did so was killed before the marker went.
fn half_mended(instance: Instance) -> Instance {
    match instance {
        Instance::Absent | Instance::Standby { .. } | Instance::Primary { .. } => instance,
        Instance::Unknown | Instance::Incomplete | Instance::Foreign(_) | Instance::Stopped { .. } => {
            Instance::Incomplete
        }
    }
}

/// Whether two looks differ in nothing but positions.
fn same_kind(one: &Instance, other: &Instance) -> bool {
    match (one, other) {
        (
            Instance::Standby { source, streaming, .. },
            Instance::Standby { source: other_source, streaming: other_streaming, .. },
        ) => source == other_source && streaming == other_streaming,
        (Instance::Primary { followers, .. }, Instance::Primary { followers: others, .. }) => {
            followers.keys().eq(others.keys())
        }
        (one, other) => std::mem::discriminant(one) == std::mem::discriminant(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_that_differs_only_in_positions_is_no_change() {
        let primary = |names: &[&str], lsn: u64| Instance::Primary {
            data: data(1, primacy_postgres::Position { timeline: 1, lsn }, &primacy_postgres::Forks::new()),
            followers: names.iter().map(|name| (Name::from(*name), Lsn(lsn))).collect(),
            checkpointed: true,
            acks: SyncStandbys::default(),
        };
        assert!(same_kind(&primary(&["a"], 1), &primary(&["a"], 2)));
        assert!(!same_kind(&primary(&["a"], 1), &primary(&["a", "b"], 1)));
        assert!(!same_kind(&primary(&[], 1), &Instance::Unknown));
    }

    #[test]
    fn a_marker_without_a_copy_does_not_keep_a_member_away() {
        assert_eq!(half_mended(Instance::Absent), Instance::Absent);
        for half in [Instance::Unknown, Instance::Foreign(Foreign::Damaged)] {
            assert_eq!(half_mended(half), Instance::Incomplete);
        }
    }
}
