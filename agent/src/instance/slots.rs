//! Schedules the upkeep of replication slots, and decides which members have one. On a primary, the same task checks
//! for commits that do not wait for standbys.

use super::slot_upkeep::{Server, Upkeep, soon};
use super::{InstanceManager, LOOK};
use crate::host::clock::{instant, now};
use crate::status::StatusHandle;
use primacy_core::instance::Instance;
use primacy_core::store::QuorumRecord;
use primacy_core::{Node, Span, Time};
use primacy_postgres::{Postgres, slot_name};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

/// Between two looks at the slots while the members stay the same.
const SLOTS: Span = Span::secs(10);

/// What slots were last kept for, by whom: looks don't wait for it.
#[derive(Debug, Default)]
pub(super) struct Slots {
    /// As a primary.
    writable: bool,
    members: BTreeSet<String>,
    at: Option<Time>,
    /// When each member was last there, as far as this agent has seen.
    present: BTreeMap<String, Time>,
    keeper: Option<JoinHandle<()>>,
    upkeep: Arc<Mutex<Upkeep>>,
}

impl Slots {
    /// Whether nothing has to be done for these members just now.
    fn hold(&self, members: &BTreeSet<String>) -> bool {
        let busy = self.keeper.as_ref().is_some_and(|keeper| !keeper.is_finished());
        let interval = self.upkeep.try_lock().ok().and_then(|upkeep| upkeep.interval).unwrap_or(SLOTS);
        busy || self.members == *members && self.at.is_some_and(|at| now().since(at) < interval)
    }
}

impl Drop for Slots {
    fn drop(&mut self) {
        if let Some(keeper) = &self.keeper {
            keeper.abort();
        }
    }
}

impl InstanceManager {
    /// Whether people want hands off.
    pub(super) fn is_paused(&self) -> bool {
        self.board.lock().node.as_ref().is_some_and(Node::is_paused)
    }

    /// Whether a member was there while this agent ran, or so lately that it may still lead.
    fn has_heard_of(&self, member: &str) -> bool {
        let seen = self.directory.lock().last_seen.contains_key(member);
        let names = |rule: &QuorumRecord| {
            rule.quorum.members.keys().chain([&rule.leader]).any(|name| name.as_str() == member)
        };
        seen || self
            .board
            .lock()
            .node
            .as_ref()
            .and_then(|node| node.view().rule.as_deref())
            .is_some_and(names)
    }

    /// The role for slot upkeep; `None` unless the server accepts connections.
    fn server(&self, writable: bool) -> Option<Server> {
        match &*self.last.borrow() {
            Instance::Primary { followers, .. } if writable => Some(Server::Primary(
                followers.iter().map(|(name, lsn)| (slot_name(name.as_str()), lsn.0)).collect(),
            )),
            // It was promoted after the last probe.
            _ if writable => Some(Server::Primary(BTreeMap::new())),
            Instance::Standby { ready: true, streaming, source, .. } => {
                let source = source.as_ref().and_then(|(name, _)| self.upstream(name).ok());
                Some(Server::Standby { source, streaming: *streaming })
            }
            _ => None,
        }
    }

    /// Keeps WAL for the members that are known, whether they are there or not, and for the users of permanent slots.
    pub(super) fn keep_slots(&self, writable: bool) {
        let mut known: BTreeSet<String> = {
            let seen = self.board.lock();
            let view = seen.node.as_ref().map(|node| node.view());
            view.iter().flat_map(|view| view.members.keys()).map(ToString::to_string).collect()
        };
        // A member has no record until its first clone is complete.
        known.extend(self.directory.lock().last_seen.keys().cloned());
        let there = self.directory.lock().members.keys().cloned().collect();
        let settings = &self.settings.slots;
        let members =
            lasting(&mut self.slots.borrow_mut().present, &known, &there, now(), settings.member_ttl);
        let mut slots = self.slots.borrow_mut();
        if slots.writable != writable {
            (slots.writable, slots.at, slots.upkeep) = (writable, None, Arc::default());
            slots.keeper.take().inspect(JoinHandle::abort);
        }
        if !writable {
            self.board.lock().opted_out.clear();
        }
        let Some(server) = self.server(writable).filter(|_| !members.is_empty() && !slots.hold(&members))
        else {
            return;
        };
        let (postgres, upkeep, paused) = (self.postgres.clone(), Arc::clone(&slots.upkeep), self.is_paused());
        let (heard, unheard): (BTreeSet<_>, _) =
            members.iter().cloned().partition(|name| self.has_heard_of(name));
        let board = (writable && self.settings.core.acks > 0).then(|| self.board.clone());
        let keeper = tokio::spawn(async move {
            let ensure = async {
                // Who may have been gone for years keeps a slot for its time, but gets no new one.
                let unheard = postgres.with_slot(unheard, soon()).await?;
                postgres.ensure_slots(&(&heard | &unheard), soon()).await
            };
            // During a pause the existing slots are still advanced and bounded, or they would fill the volume.
            let ensured = if paused { Ok(()) } else { ensure.await };
            let names = known.iter().map(|name| slot_name(name)).collect();
            if let Err(error) = ensured.and(upkeep.lock().await.run(&postgres, &server, &names).await) {
                tracing::warn!(%error, "not all slots are as they should be");
            }
            if let Some(board) = board {
                look_for_opting_out(&postgres, &board).await;
            }
        });
        (slots.members, slots.at, slots.keeper) = (members, Some(now()), Some(keeper));
    }
}

/// Those of the known members that are there, or haven't been gone for so long that nothing is kept for them any more.
fn lasting(
    present: &mut BTreeMap<String, Time>,
    known: &BTreeSet<String>,
    there: &BTreeSet<String>,
    now: Time,
    patience: Span,
) -> BTreeSet<String> {
    present.retain(|name, _| known.contains(name));
    for name in known {
        let last = present.entry(name.clone()).or_insert(now);
        if there.contains(name) {
            *last = now;
        }
    }
    let lasts = |name: &&String| there.contains(*name) || now.since(present[*name]) < patience;
    known.iter().filter(lasts).cloned().collect()
}

/// Each of them can lose what was acknowledged, and nothing else would say so.
async fn look_for_opting_out(postgres: &Postgres, board: &StatusHandle) {
    match postgres.opted_out(instant(now() + LOOK)).await {
        Ok(places) => {
            if !places.is_empty() && board.lock().opted_out != places {
                tracing::warn!(
                    ?places,
                    "synchronous_commit lets these commits wait for nobody: a failover can lose them"
                );
            }
            board.lock().opted_out = places;
        }
        Err(error) => tracing::debug!(%error, "could not ask whose commits wait"),
    }
}

#[cfg(test)]
mod tests {
    use super::lasting;
    use primacy_core::{Span, Time};
    use std::collections::{BTreeMap, BTreeSet};

    #[test]
    fn a_member_that_has_gone_keeps_its_slot_for_a_while() {
        let names = |text: &str| text.split_whitespace().map(String::from).collect::<BTreeSet<_>>();
        let mut present = BTreeMap::new();
        let mut at = |seconds: u64, known: &str, there: &str| {
            let now = Time(Span::secs(seconds).0);
            lasting(&mut present, &names(known), &names(there), now, Span::secs(60))
        };
        assert_eq!(at(100, "b c", "b"), names("b c"), "nobody knows since when c is gone");
        assert_eq!(at(150, "b c", "b c"), names("b c"));
        assert_eq!(at(209, "b c", ""), names("b c"));
        assert_eq!(at(210, "b c", "b"), names("b"));
        assert_eq!(at(300, "b c", "b c"), names("b c"), "it is back");
        assert_eq!(at(301, "c", ""), names("c"), "no member any more");
    }
}
