//! Compares the members' keys, to find a damaged database.
//!
//! It reads the keys instead of etcd's `HashKV`, which a learner does not serve and which depends on the progress of compaction.

use super::observer::Observation;
use futures_util::future::join_all;
use primacy_core::policy::etcd::damage::{self, Comparison};
use primacy_core::policy::etcd::view::MemberId;
use primacy_etcd::{Admin, Error, Instant, KeyValue};
use primacy_member::settings::Settings;
use primacy_store::backends::etcd::EtcdClient;
use primacy_store::backends::etcd::{EtcdHealth, EtcdMember};
use std::time::Duration;

/// The time between two comparisons by an agent.
const INTERVAL: Duration = Duration::from_secs(10);

/// The time limit of a read. A slower member is left out.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The number of keys in one comparison. One PostgreSQL cluster has far fewer.
const PAGE_KEYS: u16 = 500;

/// The end of a message about members that differ.
pub const DAMAGE_HINT: &str = "see \"Damaged data\" in /usr/share/primacy/docs/operations/managed-etcd.md";

/// An agent's progress through all keys.
#[derive(Default)]
pub(super) struct Scan {
    next_key: Vec<u8>,
    finished_at: Option<Instant>,
}

impl Scan {
    /// Compares the next keys, if that is due and the local member `me` can take part.
    pub(super) async fn advance(&mut self, seen: &Observation, me: MemberId) -> Option<Comparison> {
        let is_due = self.finished_at.is_none_or(|at| at.elapsed() >= INTERVAL);
        if !is_due || seen.answers.len() < 2 || !seen.view.is_healthy(seen.view.member(me)?) {
            return None;
        }
        let members = Members {
            voters: seen.view.voters().map(|voter| voter.id).collect(),
            running: seen
                .view
                .members
                .iter()
                .filter_map(|it| Some((it.id, seen.admin(it.id).ok()?.clone())))
                .collect(),
            revision: seen.answers.iter().map(|answer| answer.status.header.revision).max()?,
        };
        let result = members.compare(&mut self.next_key).await;
        self.finished_at = Some(Instant::now());
        result
    }
}

/// For commands: the IDs of the members of a managed etcd that were found to differ in this PostgreSQL cluster's keys.
pub async fn differing_members(settings: &Settings, health: &EtcdHealth) -> Vec<MemberId> {
    let compare = async {
        settings.store.managed.as_ref().filter(|_| health.has_quorum)?;
        let client = EtcdClient::for_command(settings).ok()?.etcd;
        let listed = || health.members.iter().filter(|member| !member.name.is_empty());
        let connect = |it: &EtcdMember| Some((it.id?, client.admin(&it.endpoint.parse().ok()?)));
        let members = Members {
            voters: listed().filter(|member| !member.is_learner).filter_map(|member| member.id).collect(),
            running: listed().filter(|member| member.status.is_ok()).filter_map(connect).collect(),
            revision: listed().filter_map(|it| it.status.as_ref().ok()?.revision.try_into().ok()).max()?,
        };
        match members.compare(&mut settings.prefix.clone().into_bytes()).await? {
            Comparison::Equal => None,
            Comparison::Damaged(ids) => Some(ids),
            _ => Some(members.running.iter().map(|(id, _)| *id).collect()),
        }
    };
    compare.await.unwrap_or_default()
}

struct Members {
    voters: Vec<MemberId>,
    running: Vec<(MemberId, Admin)>,
    /// The highest revision that one of them has reported.
    revision: i64,
}

impl Members {
    /// Compares a page that begins at `key`, and moves `key` to the next page if the members agree.
    async fn compare(&self, key: &mut Vec<u8>) -> Option<Comparison> {
        let pages = self.read(key).await;
        let result = damage::compare(&self.voters, &pages);
        if result != Comparison::Equal {
            // If the revision came from a damaged member, the others may have reached it between their reads.
            return (self.read(key).await == pages).then_some(result);
        }
        let last = pages.first()?.1.as_ref()?.get(usize::from(PAGE_KEYS) - 1);
        *key = last.map(|entry| entry.key.clone()).unwrap_or_default();
        Some(result)
    }

    /// The page of each member that answers. It is `None` for a voter that lacks the revision although it has applied the whole log.
    async fn read(&self, key: &[u8]) -> Vec<(MemberId, Option<Vec<KeyValue>>)> {
        let read = async |(id, admin): &(MemberId, Admin)| {
            let is_voter = self.voters.contains(id);
            match admin.page(key, PAGE_KEYS, self.revision, is_voter, Instant::now() + TIMEOUT).await {
                Ok(page) => (page.header.member_id == *id).then_some((*id, Some(page.entries))),
                Err(Error::Refused { message, .. }) if is_voter && message.contains("future revision") => {
                    Some((*id, None))
                }
                Err(_) => None,
            }
        };
        join_all(self.running.iter().map(read)).await.into_iter().flatten().collect()
    }
}
