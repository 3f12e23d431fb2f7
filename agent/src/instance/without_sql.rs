//! What the core is told about a working server that cannot be probed by SQL.

use super::look::data;
use super::{InstanceManager, LOOK};
use crate::host::clock::{instant, now};
use crate::status::Details;
use primacy_core::instance::{Foreign, Instance};
use primacy_core::quorum::SyncStandbys;
use primacy_core::{Lsn, Name, Span};
use primacy_postgres::{Error, Observation};
use std::collections::BTreeMap;

/// How long the files of a known primary are read. The core takes a late report for a hang.
const REFRESH: Span = Span::millis(500);

impl InstanceManager {
    pub(super) async fn examine_without_sql(&self, error: &Error) -> Result<(Instance, Details), Error> {
        if self.foreign.get() {
            return Ok((Instance::Foreign(Foreign::RunsElsewhere), Details::default()));
        }
        if !error.is_starting() && self.without_sql.is_due(now(), "").is_some() {
            tracing::warn!(%error, "PostgreSQL is running, but the agent cannot query it; using its files and processes");
        }
        let mut details = self.board.lock().details.clone();
        details.rejects_connections = error.is_starting() || !self.postgres.is_ready();
        // The core relies on the position that follows a change of the synchronous standbys, so that one is never reused.
        let reusable = matches!(*self.last.borrow(), Instance::Primary { .. }) && !self.outdated.get();
        let observed =
            match self.postgres.observe(instant(now() + if reusable { REFRESH } else { LOOK })).await {
                Err(_) if reusable && self.postgres.postmaster().is_some() => {
                    return Ok((self.last.borrow().clone(), details));
                }
                observed => observed?,
            };
        let data = data(observed.system_id, observed.position, &observed.forks);
        if observed.in_recovery {
            details.received = Some(data.position.lsn);
            details.replayed = details.replayed.max(observed.replaying.map(Lsn));
            let (source, streaming) = (self.source.borrow().clone(), observed.streaming);
            let starved = source.is_some() && self.starved.get() && !streaming && !details.paused;
            return Ok((
                Instance::Standby { data, source, streaming, ready: observed.consistent, starved },
                details,
            ));
        }
        let details =
            Details { received: None, replayed: None, replayed_timestamp: None, paused: false, ..details };
        let acks = self.own_acks(observed.acks.as_ref());
        let checkpointed = observed.checkpoint == observed.position.timeline;
        Ok((
            Instance::Primary {
                data,
                followers: self.assumed_followers(&observed, &acks),
                checkpointed,
                acks,
            },
            details,
        ))
    }

    /// Only SQL shows the standbys. They are assumed to stay connected, so that commits keep waiting for them, but not to advance.
    fn assumed_followers(&self, observed: &Observation, acks: &SyncStandbys) -> BTreeMap<Name, Lsn> {
        let unconfirmed = |name: &Name| (name.clone(), Lsn(0));
        match &*self.last.borrow() {
            _ if !observed.has_senders => BTreeMap::new(),
            Instance::Primary { followers, .. } if self.outdated.get() => {
                followers.keys().map(unconfirmed).collect()
            }
            Instance::Primary { followers, .. } => followers.clone(),
            _ => acks.members.iter().map(unconfirmed).collect(),
        }
    }
}
