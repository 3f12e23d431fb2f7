//! Asks the other members whether one of them can lead in place of this one. [`primacy_core::successor`] evaluates the answers.

use crate::config::Settings;
use crate::host::clock::{duration, now};
use crate::http;
use crate::peer::leader_probe::{DnsCache, postgres_answers};
use crate::status::{StatusHandle, StatusSnapshot};
use crate::store::directory::{Directory, Member};
use crate::telemetry::rate_limit::LogRateLimiter;
use futures_util::StreamExt as _;
use futures_util::future::{join, select_ok};
use futures_util::stream::FuturesUnordered;
use http_body_util::{BodyExt as _, Limited};
use primacy_core::successor::{ANSWER_LIFETIME, Candidacy};
use primacy_core::{Lsn, Name, ProbeResult, Time};
use primacy_tls::Client;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The interval between checks whether a query is needed.
const POLL: Duration = Duration::from_millis(50);

/// The minimum interval between two queries.
const INTERVAL: Duration = Duration::from_millis(500);

/// The size limit for a member's status document.
const STATUS_BYTES_MAX: usize = 1 << 20;

/// See the [module](self).
pub struct Peers {
    board: StatusHandle,
    directory: Directory,
    settings: Arc<Settings>,
    places: Rc<DnsCache>,
    tls: Option<Client>,
    next_query: RefCell<Instant>,
    /// Since when each member has been registered in the store without answering on its REST API.
    unreachable: RefCell<BTreeMap<Name, Time>>,
    warning: LogRateLimiter,
}

impl Peers {
    /// Reads the TLS files now, because a query may run while storage hangs.
    pub fn new(
        board: StatusHandle,
        directory: Directory,
        settings: Arc<Settings>,
        places: Rc<DnsCache>,
    ) -> Peers {
        let tls = Client::new(settings.rest.client_tls.clone(), settings.rest.check, "http/1.1").ok();
        let (next_query, unreachable) = (RefCell::new(Instant::now()), RefCell::default());
        Peers {
            board,
            directory,
            settings,
            places,
            tls,
            next_query,
            unreachable,
            warning: LogRateLimiter::default(),
        }
    }

    /// Waits until the node needs a successor and one is found.
    pub async fn successor(&self) -> ProbeResult {
        loop {
            let due = *self.next_query.borrow();
            sleep_until(due).await;
            let names = {
                let seen = self.board.lock();
                seen.node.as_ref().map(|node| node.peers_to_query(now(), backlog(&seen))).unwrap_or_default()
            };
            if names.is_empty() {
                self.unreachable.take();
                sleep(POLL).await;
                continue;
            }
            self.next_query.replace(Instant::now() + INTERVAL);
            if let Some(contact) = self.query(&names).await {
                return contact;
            }
        }
    }

    /// Returns as soon as the answers suffice, so that a dead member delays nothing.
    async fn query(&self, names: &[Name]) -> Option<ProbeResult> {
        let (asked, mut answers) = (now(), BTreeMap::new());
        let mut pending: FuturesUnordered<_> =
            names.iter().map(|name| async move { (name, self.ask(name).await) }).collect();
        while let Some((name, answer)) = pending.next().await {
            answers.extend(answer.map(|answer| (name.clone(), answer)));
            let seen = self.board.lock();
            if let Some(contact) = seen.node.as_ref()?.find_successor(asked, backlog(&seen), &answers) {
                return Some(contact);
            }
        }
        let leads = self.board.lock().node.as_ref()?.lease().is_some();
        let live_standbys = answers.keys().map(Name::as_str).collect::<Vec<_>>().join(",");
        if leads && self.warning.is_due(now(), &live_standbys).is_some() {
            tracing::warn!(
                live_standbys,
                "PostgreSQL is not responding, but no other member could be elected; keeping it running. \
                 Start the missing standbys, or run `primacy failover --accept-loss`"
            );
        }
        None
    }

    /// A member's candidacy. Its PostgreSQL is asked too, because its agent takes seconds to notice a freeze.
    async fn ask(&self, name: &Name) -> Option<Candidacy> {
        let member = self.directory.lock().last_seen.get(name.as_str())?.clone();
        let limit = duration(ANSWER_LIFETIME) * 3 / 4;
        let postgres = async { postgres_answers(self.places.find(member.address()).await).await };
        let (status, postgres) =
            join(timeout(limit, self.status(name, &member)), timeout(limit, postgres)).await;
        let Ok(Some(status)) = status else { return self.registered(name) };
        self.unreachable.borrow_mut().remove(name);
        parse(&status).filter(|_| postgres == Ok(true))
    }

    /// The member's `GET /patroni` document, unless another member or cluster answers at its address.
    async fn status(&self, name: &Name, member: &Member) -> Option<Value> {
        let address = member.api_endpoint()?;
        let tls = if address.tls { Some(self.tls.as_ref()?) } else { None };
        let places =
            Some(self.places.find(member.agent_address()).await).filter(|places| !places.is_empty())?;
        let (stream, _) =
            select_ok(places.into_iter().map(|place| Box::pin(TcpStream::connect(place)))).await.ok()?;
        let sender = http::Connection::over(tls, &address, stream).await.ok()?;
        let response = sender.send(hyper::Method::GET, "/patroni", None, "").await.ok()?;
        let body = Limited::new(response.into_body(), STATUS_BYTES_MAX).collect().await.ok()?;
        let status: Value = serde_json::from_slice(&body.to_bytes()).ok()?;
        let identity = &status["patroni"];
        (identity["name"] == name.as_str() && identity["scope"] == self.settings.scope).then_some(status)
    }

    /// The fallback for a firewall or TLS settings that block REST between members: an agent is alive if its key in the store
    /// outlasts the key's lease.
    fn registered(&self, name: &Name) -> Option<Candidacy> {
        let store_answers = self.board.lock().node.as_ref().is_some_and(|node| !node.is_in_failsafe());
        let (contents, mut unreachable) = (self.directory.lock(), self.unreachable.borrow_mut());
        let Some(member) = contents.members.get(name.as_str()).filter(|_| store_answers) else {
            unreachable.remove(name);
            return None;
        };
        let since = *unreachable.entry(name.clone()).or_insert_with(now);
        let alive = now() > since + self.settings.core.ttl.times(2);
        let end = Lsn(member.number("xlog_location")?);
        (alive && member.role == "replica" && member.state == "running").then(|| Candidacy::new(end))
    }
}

/// Bytes of WAL that this member has received but not replayed; 0 if unknown.
fn backlog(seen: &StatusSnapshot) -> u64 {
    let positions = seen.details.received.zip(seen.details.replayed);
    positions.map_or(0, |(received, replayed)| received.0.saturating_sub(replayed.0))
}

/// The value of `primacy.candidacy` in this member's status document; null if it cannot take part in an election.
pub fn candidacy(seen: &StatusSnapshot) -> Value {
    let own = seen.node.as_ref().and_then(|node| node.candidacy(backlog(seen)));
    own.map_or(
        Value::Null,
        |own| json!({"end": own.end, "backlog": own.backlog, "loss_accepted": own.loss_accepted}),
    )
}

/// Reads a status document. Agents that do not report `primacy.candidacy` are judged by Patroni's fields.
fn parse(status: &Value) -> Option<Candidacy> {
    if let Some(reported) = status["primacy"].get("candidacy") {
        let mut peer = Candidacy::new(Lsn(reported["end"].as_u64()?));
        peer.backlog = reported["backlog"].as_u64()?;
        peer.loss_accepted = reported["loss_accepted"] == true;
        return Some(peer);
    }
    let mut peer = Candidacy::new(Lsn(status["xlog"]["received_location"].as_u64()?));
    peer.backlog = peer.end.0.saturating_sub(status["xlog"]["replayed_location"].as_u64()?);
    (status["role"] == "replica" && status["state"] == "running").then_some(peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reported_candidacy_overrides_the_fields_of_older_agents() {
        let read = |state: &str, primacy: Value| {
            let xlog = json!({"received_location": 900, "replayed_location": 700});
            let status = json!({"role": "replica", "state": state, "xlog": xlog, "primacy": primacy});
            parse(&status).map(|peer| (peer.end.0, peer.backlog, peer.loss_accepted))
        };
        assert_eq!(read("running", json!({"version": "0.1.0"})), Some((900, 200, false)));
        assert_eq!(read("starting", json!({"version": "0.1.0"})), None);
        assert_eq!(read("running", json!({"candidacy": null})), None);
        let reported = json!({"candidacy": {"end": 5, "backlog": 1, "loss_accepted": true}});
        assert_eq!(read("starting", reported), Some((5, 1, true)));
        assert_eq!(parse(&json!("not a status")), None);
    }
}
