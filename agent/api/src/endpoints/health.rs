//! Health checks for load balancers and Kubernetes. A check returns 200 if it passes and 503 otherwise.

use super::status;
use crate::access::error_texts;
use crate::patroni;
use crate::request::{Params, parameter};
use crate::response::ApiResponse;
use crate::state::Api;
use axum::extract::{Query, State};
use primacy_core::status::{PostgresState, SyncRole};
use primacy_core::{Node, Role, Span, Time};
use primacy_member::host::clock::now;
use primacy_member::settings::{Settings, parse_bytes};
use primacy_member::status::Overview;
use serde_json::Value;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a check for the primary waits for a leader that is about to pass it.
const TRANSITION_WAIT: Duration = Duration::from_millis(400);
const TRANSITION_POLL: Duration = Duration::from_millis(10);
const CONFIRMATION_POLL: Duration = Duration::from_millis(40);

/// Briefly delays a check for the primary while this leader starts or promotes PostgreSQL. The server accepts clients a moment
/// before the agent has verified that, and a load balancer that got 503 just then would wait for its next check.
pub(crate) async fn await_transition(api: &Api, path: &str, query: &[(String, String)]) {
    let is_pending = || {
        let snapshot = api.status.overview();
        let starts = snapshot.activity == Some(PostgresState::Starting.as_str());
        let is_changing = |node: &Node| node.lease().is_some() && (starts || *node.role() == Role::Promoting);
        snapshot.node.as_deref().is_some_and(is_changing) && {
            let facts = Facts::at(now(), &snapshot, &api.settings.get());
            !facts.healthy(path, query) && Facts { primary: true, ..facts }.healthy(path, query)
        }
    };
    let end = Instant::now() + TRANSITION_WAIT;
    while is_pending() && Instant::now() < end {
        sleep(TRANSITION_POLL).await;
    }
}

/// Delays a check that fails only because the leader's heartbeats and grants are late, until a quarter of `ttl` after they were due.
/// The leader may have been replaced, so the check cannot pass. But usually it is only slow, and 503 would cut its clients off.
pub(crate) async fn await_confirmation(api: &Api, path: &str, query: &[(String, String)]) {
    let is_pending = || {
        let snapshot = api.status.overview();
        let settings = api.settings.get();
        let now = now();
        let earlier = now - Span(settings.core.ttl.0 / 4);
        let has_lapsed = |node: &Node| !node.is_primary(now) && node.is_primary(earlier);
        let passes = |time| Facts::at(time, &snapshot, &settings).healthy(path, query);
        snapshot.node.as_deref().is_some_and(has_lapsed) && passes(earlier) && !passes(now)
    };
    while is_pending() {
        sleep(CONFIRMATION_POLL).await;
    }
}

/// Answers the check that `path` names. The status code and the document describe the same instant.
pub(crate) fn check(api: &Api, path: &str, query: &[(String, String)], with_document: bool) -> ApiResponse {
    let now = now();
    let snapshot = status::snapshot(api);
    let response = ApiResponse::check(Facts::at(now, &snapshot, &api.settings.get()).healthy(path, query));
    if !with_document {
        return response;
    }
    let mut document = status::document(api, &snapshot, now);
    // A health check must not wait for a check of its client.
    if !api.settings.get().rest.is_open() {
        error_texts::hide_in_member(&mut document);
    }
    ApiResponse::json(response.code, &document)
}

pub(crate) async fn readiness(State(api): State<Api>, Query(query): Params) -> ApiResponse {
    let facts = Facts::at(now(), &status::snapshot(&api), &api.settings.get());
    ApiResponse::check(facts.ready(&query))
}

/// Passes if the event loop has handled an input within `ttl` on the primary, or within twice that on other members.
pub(crate) async fn liveness(State(api): State<Api>) -> ApiResponse {
    let ttl = api.settings.get().core.ttl;
    let snapshot = api.status.overview();
    let now = now();
    let limit = if snapshot.status(now).is_some_and(|status| status.is_primary) { ttl } else { ttl.times(2) };
    ApiResponse::check(now.since(snapshot.last_input) < limit)
}

/// The inputs of a health check at one instant.
#[derive(Clone, Debug, Default)]
struct Facts {
    /// This member holds a valid lease, and PostgreSQL accepts writes.
    primary: bool,
    /// This member holds a valid lease in a standby cluster, and PostgreSQL is in recovery.
    standby_leader: bool,
    /// PostgreSQL is in recovery, and this member does not lead.
    replica: bool,
    /// PostgreSQL accepts connections, and no operation on it is in progress.
    running: bool,
    streaming: bool,
    /// This standby must get no clients, as when a volume is full or it is stale.
    rejects_clients: bool,
    sync_role: Option<SyncRole>,
    quorum_mode: bool,
    /// How far received WAL is behind the leader; `None` without a current heartbeat.
    lag_bytes: Option<u64>,
    /// How far replayed WAL, which queries see, is behind the leader.
    replay_lag_bytes: Option<u64>,
    /// The lag limit for `/readiness` if the request gives none.
    lag_bytes_max: u64,
    tags: serde_json::Map<String, Value>,
}

impl Facts {
    fn at(now: Time, snapshot: &Overview, settings: &Settings) -> Facts {
        let status = snapshot.status(now);
        let running = patroni::state(snapshot, status.as_ref()) == "running";
        let base = Facts {
            running,
            quorum_mode: patroni::is_quorum_mode(&settings.core),
            lag_bytes_max: settings.core.lag_bytes_max,
            tags: settings.tags.clone(),
            ..Facts::default()
        };
        let Some(status) = status else { return base };
        let replay = status.leader_wal_end.zip(snapshot.details.replayed);
        Facts {
            primary: status.is_primary && !snapshot.details.rejects_connections,
            standby_leader: status.is_standby_leader && status.is_standby,
            replica: status.is_standby && !status.is_standby_leader,
            rejects_clients: snapshot.disk_limit.rejects_clients()
                || snapshot.refuses_reads()
                || snapshot.untrusted_standby().is_some()
                || snapshot.node.as_deref().is_some_and(primacy_core::Node::has_handed_over),
            streaming: status.is_streaming,
            sync_role: status.sync_role,
            lag_bytes: status.lag_bytes,
            replay_lag_bytes: replay.map(|(end, replayed)| end.0.saturating_sub(replayed.0)),
            ..base
        }
    }

    /// Whether the check for `path` passes. Most checks match a substring, which tolerates a trailing slash
    /// or a prefix that a load balancer adds.
    fn healthy(&self, path: &str, query: &[(String, String)]) -> bool {
        let has = |word: &str| path.contains(word);
        let is_matching_primary = self.primary && self.has_tags(query);
        match path {
            "/sync" | "/synchronous" => self.is_matching_standby(SyncRole::Sync, query),
            "/quorum" => self.is_matching_standby(SyncRole::Quorum, query),
            "/async" | "/asynchronous" => self.sync_role.is_none() && self.is_matching_replica(query),
            "/read-only-sync" | "/read-only-synchronous" => {
                is_matching_primary || self.is_matching_standby(SyncRole::Sync, query)
            }
            "/read-only-quorum" => is_matching_primary || self.is_matching_standby(SyncRole::Quorum, query),
            _ if has("standby-leader") || has("standby_leader") => self.standby_leader,
            _ if has("leader") => self.primary || self.standby_leader,
            _ if path == "/" || has("primary") || has("master") || has("read-write") => self.primary,
            _ if has("read-only") && self.standby_leader => self.running && self.has_tags(query),
            _ if has("read-only") => is_matching_primary || self.is_matching_replica(query),
            _ if has("replica") => self.is_matching_replica(query),
            _ if has("health") => self.running && self.has_tags(query),
            _ => false,
        }
    }

    /// Whether `/readiness` passes. The lag is measured in replayed WAL, or in received WAL with
    /// `mode=write`. `known_lag` replaces the default limit.
    fn ready(&self, query: &[(String, String)]) -> bool {
        let written = query.iter().any(|(name, value)| name == "mode" && value == "write");
        let lag = if written { self.lag_bytes } else { self.replay_lag_bytes };
        let limit =
            parameter(query, "known_lag").map_or(self.lag_bytes_max, |it| parse_bytes(it).unwrap_or(0));
        let close = is_within(lag, lag_max(query), Some(limit));
        self.primary
            || (self.standby_leader && self.running)
            || (self.running && self.streaming && close && !self.rejects_clients)
    }

    fn is_matching_standby(&self, kind: SyncRole, query: &[(String, String)]) -> bool {
        // A quorum standby that every commit waits for passes both checks.
        let in_quorum = kind == SyncRole::Quorum && self.quorum_mode && self.sync_role.is_some();
        (self.sync_role == Some(kind) || in_quorum) && self.is_matching_replica(query)
    }

    fn is_matching_replica(&self, query: &[(String, String)]) -> bool {
        let state = parameter(query, "replication_state");
        self.replica
            && self.running
            && !self.rejects_clients
            && !self.tags.get("noloadbalance").is_some_and(primacy_member::settings::tags::is_true)
            && is_within(self.lag_bytes, lag_max(query), None)
            && state.is_none_or(|state| (state == "streaming") == self.streaming)
            && self.has_tags(query)
    }

    /// Whether this member has the tag that each `tag_NAME=VALUE` parameter requires.
    fn has_tags(&self, query: &[(String, String)]) -> bool {
        let mut wanted = query.iter().filter_map(|(name, value)| Some((name.strip_prefix("tag_")?, value)));
        wanted.all(|(name, value)| match self.tags.get(name) {
            Some(Value::String(text)) => text == value,
            Some(other) => serde_json::to_string(other).is_ok_and(|text| text == *value),
            None => false,
        })
    }
}

/// Whether `lag` is within the `requested` limit, or else the `default` one. An unknown lag fails only a requested limit,
/// so that an etcd outage does not take all standbys out of the load balancer.
fn is_within(lag: Option<u64>, requested: Option<u64>, default: Option<u64>) -> bool {
    match lag {
        Some(lag) => requested.or(default).is_none_or(|limit| lag <= limit),
        None => requested.is_none(),
    }
}

/// The limit from the `lag=` parameter. An invalid value counts as 0.
fn lag_max(query: &[(String, String)]) -> Option<u64> {
    Some(parse_bytes(parameter(query, "lag")?).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(text: &str) -> Vec<(String, String)> {
        let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn known_lag_limits_only_a_lag_that_is_known() {
        let is_ready =
            |replay_lag_bytes| Facts { replay_lag_bytes, ..replica() }.ready(&query("known_lag=1GB"));
        assert_eq!([Some(1 << 30), Some(2 << 30), None].map(is_ready), [true, false, true]);
    }

    fn primary() -> Facts {
        Facts { primary: true, running: true, ..Facts::default() }
    }

    fn replica() -> Facts {
        let tags =
            serde_json::json!({"zone": "a", "clonefrom": true}).as_object().cloned().unwrap_or_default();
        Facts {
            replica: true,
            running: true,
            streaming: true,
            lag_bytes: Some(2048),
            replay_lag_bytes: Some(2048),
            lag_bytes_max: 1 << 20,
            tags,
            ..Facts::default()
        }
    }

    #[test]
    fn paths_distinguish_primary_and_replica() {
        let cases = [
            ("/", true, false),
            ("/primary", true, false),
            ("/master", true, false),
            ("/leader", true, false),
            ("/read-write", true, false),
            ("/primary/", true, false),
            ("/replica", false, true),
            ("/read-only", true, true),
            ("/health", true, true),
            ("/async", false, true),
            ("/sync", false, false),
            ("/quorum", false, false),
            ("/read-only-sync", true, false),
            ("/standby-leader", false, false),
            ("/nonsense", false, false),
        ];
        for (path, of_primary, of_replica) in cases {
            assert_eq!(primary().healthy(path, &[]), of_primary, "{path} of a primary");
            assert_eq!(replica().healthy(path, &[]), of_replica, "{path} of a replica");
            assert!(!Facts::default().healthy(path, &[]), "{path} of a stopped member");
        }
    }

    #[test]
    fn standby_leader_is_neither_primary_nor_replica() {
        let leader = Facts { standby_leader: true, running: true, ..Facts::default() };
        for path in ["/standby-leader", "/standby_leader", "/leader", "/read-only", "/health"] {
            assert!(leader.healthy(path, &[]), "{path}");
        }
        for path in ["/", "/primary", "/master", "/read-write", "/replica", "/async"] {
            assert!(!leader.healthy(path, &[]), "{path}");
        }
    }

    #[test]
    fn paths_distinguish_sync_roles() {
        let kinds = [Some(SyncRole::Sync), Some(SyncRole::Quorum), None];
        let cases = [
            ("/sync", [true, false, false]),
            ("/synchronous", [true, false, false]),
            ("/quorum", [false, true, false]),
            ("/async", [false, false, true]),
            ("/read-only-sync", [true, false, false]),
            ("/read-only-quorum", [false, true, false]),
            ("/replica", [true; 3]),
        ];
        for (path, expected) in cases {
            let healthy = kinds.map(|sync_role| Facts { sync_role, ..replica() }.healthy(path, &[]));
            assert_eq!(healthy, expected, "{path}");
        }
        let last = Facts { sync_role: Some(SyncRole::Sync), quorum_mode: true, ..replica() };
        assert!(last.healthy("/quorum", &[]) && last.healthy("/sync", &[]));
        assert!(!Facts { sync_role: None, ..last }.healthy("/quorum", &[]));
    }

    #[test]
    fn replica_check_filters_by_lag_tags_and_state() {
        let cases = [
            ("lag=2048", true),
            ("lag=2047", false),
            ("lag=2kB", true),
            ("lag=1MB", true),
            ("lag=soon", false),
            ("tag_zone=a", true),
            ("tag_zone=b", false),
            ("tag_clonefrom=true", true),
            ("tag_none=x", false),
            ("replication_state=streaming", true),
        ];
        for (text, expected) in cases {
            assert_eq!(replica().healthy("/replica", &query(text)), expected, "{text}");
        }
        assert!(primary().healthy("/primary", &query("tag_zone=b")), "tags don't count for the primary");
    }

    #[test]
    fn noloadbalance_replica_is_still_healthy() {
        let mut facts = replica();
        facts.tags.insert("noloadbalance".to_owned(), Value::Bool(true));
        assert!(!facts.healthy("/replica", &[]) && facts.healthy("/health", &[]));
    }

    #[test]
    fn readiness_needs_primary_or_low_lag() {
        assert!(primary().ready(&[]) && replica().ready(&[]));
        assert!(!replica().ready(&query("lag=1")));
        assert!(!Facts { streaming: false, ..replica() }.ready(&[]));
        let replays = Facts { replay_lag_bytes: Some(1 << 30), ..replica() };
        assert!(replays.ready(&query("mode=write")) && !replays.ready(&query("mode=apply")));
        assert!(!replays.ready(&[]), "as with Patroni");
    }

    #[test]
    fn unknown_lag_fails_only_an_explicit_limit() {
        let facts = Facts { lag_bytes: None, replay_lag_bytes: None, ..replica() };
        assert!(facts.healthy("/replica", &[]) && facts.ready(&[]));
        let bound = query("lag=1TB");
        assert!(!facts.healthy("/replica", &bound) && !facts.ready(&bound));
        let far = Some(1 << 21);
        let behind = Facts { lag_bytes: far, replay_lag_bytes: far, ..replica() };
        assert!(behind.healthy("/replica", &bound) && behind.ready(&bound) && !behind.ready(&[]));
    }
}
