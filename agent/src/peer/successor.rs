//! Asks the other members whether one of them could replace this leader. [`primacy_core::successor`] evaluates the answers.

use super::client::PeerClient;
use super::leader_probe::postgres_responds;
use crate::host::clock::{duration, now};
use crate::patroni::candidacy;
use crate::status::StatusHandle;
use crate::store::directory::{Directory, Member};
use crate::telemetry::rate_limit::LogRateLimiter;
use futures_util::StreamExt as _;
use futures_util::future::{join, select_ok};
use futures_util::stream::FuturesUnordered;
use http_body_util::{BodyExt as _, Limited};
use hyper::Method;
use primacy_core::policy::retry::SuccessorQueries;
use primacy_core::successor::{ANSWER_LIFETIME, Candidacy};
use primacy_core::{Lsn, Name, ProbeResult};
use serde_json::Value;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use tokio::time::{sleep, timeout};

/// The size limit for a member's status document.
const STATUS_BYTES_MAX: usize = 1 << 20;

/// Runs successor queries whenever the node needs a successor.
pub struct SuccessorFinder {
    status: StatusHandle,
    directory: Directory,
    client: Rc<PeerClient>,
    queries: RefCell<SuccessorQueries>,
    warning: LogRateLimiter,
}

impl SuccessorFinder {
    /// Creates an idle finder.
    pub fn new(status: StatusHandle, directory: Directory, client: Rc<PeerClient>) -> SuccessorFinder {
        SuccessorFinder {
            status,
            directory,
            client,
            queries: RefCell::default(),
            warning: LogRateLimiter::default(),
        }
    }

    /// Waits until the node needs a successor and one is found.
    pub async fn find(&self) -> ProbeResult {
        loop {
            let due = self.queries.borrow().next_query();
            sleep(duration(due.since(now()))).await;
            let names = {
                let snapshot = self.status.lock();
                snapshot
                    .node
                    .as_ref()
                    .map(|node| node.peers_to_query(now(), snapshot.replay_backlog()))
                    .unwrap_or_default()
            };
            if names.is_empty() {
                self.queries.borrow_mut().idle(now());
                continue;
            }
            self.queries.borrow_mut().start(now());
            if let Some(result) = self.query(&names).await {
                return result;
            }
        }
    }

    /// The candidacy of a member, if it answers within `limit`.
    pub async fn candidacy(&self, name: &Name, limit: primacy_core::Span) -> Option<Candidacy> {
        timeout(duration(limit), self.query_member(name)).await.ok()?
    }

    /// Queries all `names` in parallel. Returns as soon as the answers suffice, so that a dead member causes no delay.
    async fn query(&self, names: &[Name]) -> Option<ProbeResult> {
        let (started, mut answers) = (now(), BTreeMap::new());
        let mut pending: FuturesUnordered<_> =
            names.iter().map(|name| async move { (name, self.query_member(name).await) }).collect();
        while let Some((name, answer)) = pending.next().await {
            answers.extend(answer.map(|answer| (name.clone(), answer)));
            let snapshot = self.status.lock();
            if let Some(result) =
                snapshot.node.as_ref()?.find_successor(started, snapshot.replay_backlog(), &answers)
            {
                return Some(result);
            }
        }
        let is_leader = self.status.lock().node.as_ref()?.lease().is_some();
        let live_standbys = answers.keys().map(Name::as_str).collect::<Vec<_>>().join(",");
        if is_leader && self.warning.is_due(now(), &live_standbys).is_some() {
            tracing::warn!(
                live_standbys,
                "PostgreSQL is not responding, but no other member could be elected; keeping it running. \
                 Check its storage, or start the missing standbys. If neither helps, `primacy failover --accept-loss` \
                 promotes a standby that may lack commits"
            );
        }
        None
    }

    /// Returns a member's candidacy. Its PostgreSQL is probed too, because its agent takes seconds to notice a freeze.
    async fn query_member(&self, name: &Name) -> Option<Candidacy> {
        let member = self.directory.lock().last_seen.get(name.as_str())?.clone();
        let limit = duration(ANSWER_LIFETIME) * 3 / 4;
        let postgres = async { postgres_responds(self.client.dns.resolve(member.address()).await).await };
        let (document, postgres) =
            join(timeout(limit, self.fetch_status(name, &member)), timeout(limit, postgres)).await;
        let Ok(Some(document)) = document else { return self.candidacy_from_store(name) };
        self.queries.borrow_mut().reset(name);
        candidacy::decode(&document).filter(|_| postgres == Ok(true))
    }

    /// Returns the member's `GET /patroni` document, unless another member or cluster answers at its address.
    async fn fetch_status(&self, name: &Name, member: &Member) -> Option<Value> {
        let endpoint = member.api_endpoint()?;
        let addresses =
            Some(self.client.resolve(&endpoint).await).filter(|addresses| !addresses.is_empty())?;
        let attempts = addresses.into_iter().map(|address| Box::pin(self.client.connect(&endpoint, address)));
        let (connection, _) = select_ok(attempts).await.ok()?;
        let response = connection.send(Method::GET, "/patroni", None, "").await.ok()?;
        let body = Limited::new(response.into_body(), STATUS_BYTES_MAX).collect().await.ok()?;
        let document: Value = serde_json::from_slice(&body.to_bytes()).ok()?;
        let identity = &document["patroni"];
        (identity["name"] == name.as_str() && identity["scope"] == self.client.scope).then_some(document)
    }

    /// Derives the candidacy from the member key, for a member whose agent is running but unreachable over REST.
    fn candidacy_from_store(&self, name: &Name) -> Option<Candidacy> {
        // In failsafe mode etcd is unreachable, so the cached member keys prove nothing.
        let ttl = self
            .status
            .lock()
            .node
            .as_ref()
            .filter(|node| !node.is_in_failsafe())
            .map(|node| node.config().ttl);
        let (contents, mut queries) = (self.directory.lock(), self.queries.borrow_mut());
        let Some((member, ttl)) = contents.members.get(name.as_str()).zip(ttl) else {
            queries.reset(name);
            return None;
        };
        let alive = queries.presume_alive(name, now(), ttl);
        let end = Lsn(member.number("xlog_location")?);
        (alive && member.role == "replica" && member.state == "running").then(|| Candidacy::new(end))
    }
}
