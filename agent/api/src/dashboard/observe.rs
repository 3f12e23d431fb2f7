//! The dashboard's requests to the other agents and to etcd.

use futures_util::future::join_all;
use http_body_util::{BodyExt as _, Limited};
use primacy_core::store::View;
use primacy_member::host::clock::unix_seconds;
use primacy_member::http;
use primacy_member::settings::{Endpoint, Rest, Settings};
use primacy_store::StoreClient;
use primacy_store::backend::{Backend as _, Health};
use primacy_store::records::directory::Contents;
use primacy_store::records::hosts;
use primacy_store::records::snapshot::Snapshot;
use primacy_tls::ClientAuth;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long an agent gets to answer.
pub(super) const AGENT_TIMEOUT: Duration = Duration::from_secs(2);

const ANSWER_BYTES_MAX: usize = 1 << 20;

/// The `GET /patroni` document of each member that has answered, by name.
pub(super) type Answers = BTreeMap<String, Value>;

/// Asks all `agents` at once.
pub(super) async fn agents(settings: &Settings, agents: Vec<(String, Endpoint)>) -> Answers {
    let mut rest = settings.rest.clone();
    if rest.clients != ClientAuth::MustProve {
        // The dashboard's client may have no certificate, and must not learn more than it could by asking itself.
        rest.client_tls.certificate = None;
        rest.client_tls.key = None;
    }
    let ask = async |(name, endpoint): (String, Endpoint)| {
        let status = tokio::time::timeout(AGENT_TIMEOUT, status(&rest, &endpoint)).await.ok()??;
        // The address may belong to another member or cluster by now.
        let is_own = status["patroni"]["scope"] == *settings.scope && status["patroni"]["name"] == *name;
        is_own.then_some((name, status))
    };
    join_all(agents.into_iter().map(ask)).await.into_iter().flatten().collect()
}

async fn status(rest: &Rest, endpoint: &Endpoint) -> Option<Value> {
    let body = http::get(rest, endpoint, "/patroni").await.ok()?.into_body();
    serde_json::from_slice(&Limited::new(body, ANSWER_BYTES_MAX).collect().await.ok()?.to_bytes()).ok()
}

/// The facts from etcd that the agent does not cache.
pub(super) struct StoreFacts {
    /// `None` if no endpoint of etcd is known.
    pub(super) health: Option<Health>,
    /// The members that `primacy forget` has removed.
    pub(super) removed: BTreeSet<String>,
}

/// Queries etcd's members, and which of the `absent` members are removed. Without an answer, `removed` stays in effect.
pub(super) async fn etcd(
    settings: &Settings,
    view: &View,
    absent: Vec<String>,
    removed: BTreeSet<String>,
) -> StoreFacts {
    let client = StoreClient::for_command(settings).ok();
    let check = async |name: String| {
        let answer = hosts::is_removed(client.as_ref()?, view, &name).await;
        answer.unwrap_or(removed.contains(&name)).then_some(name)
    };
    let health = async { Some(client.as_ref()?.health(settings).await) };
    let (health, removed) = tokio::join!(health, join_all(absent.into_iter().map(check)));
    StoreFacts { health, removed: removed.into_iter().flatten().collect() }
}

/// Reads the cluster's keys for a witness, which has no cache of them. Returns `previous` if etcd does not answer.
pub(super) async fn keys(settings: &Settings, previous: (Contents, View)) -> (Contents, View) {
    let Ok(client) = StoreClient::for_command(settings) else { return previous };
    let Ok(Snapshot { mut contents, view, .. }) = Snapshot::read(&client).await else { return previous };
    contents.last_seen = previous.0.last_seen.into_iter().chain(contents.last_seen).collect();
    contents.last_contact = unix_seconds();
    (contents, view)
}
