//! Read-only documents: `/patroni`, `/cluster`, `/history` and `/metrics`.

use crate::access::error_texts::{self, hide_in_cluster, hide_in_member};
use crate::patroni;
use crate::response::ApiResponse;
use crate::state::Api;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use primacy_core::Time;
use primacy_core::status::PostgresState;
use primacy_features::managed_etcd;
use primacy_features::pooler::control;
use primacy_features::{backup, warming};
use primacy_member::host::clock::{now, unix_seconds};
use primacy_member::status::Overview;
use primacy_member::status::member::Archiving;
use primacy_os::pidfd::has_exited;
use serde_json::{Value, json};

/// A copy of the shared state that already shows an exit of the postmaster. The probe after an exit reads the data directory,
/// which can take seconds, and load balancers must not send clients to this member meanwhile.
pub(crate) fn snapshot(api: &Api) -> Overview {
    let mut snapshot = api.status.overview();
    if snapshot.details.postmaster.is_some_and(has_exited) {
        snapshot.activity.get_or_insert(PostgresState::Stopped.as_str());
        snapshot.details.rejects_connections = true;
    } else if snapshot.node.as_ref().is_some_and(|node| node.suspended_until().is_some()) {
        snapshot.activity = Some("suspended");
        snapshot.details.rejects_connections = true;
        snapshot.details.replication.clear();
    }
    snapshot
}

/// Builds the status document, which is also the body of every health check.
pub(crate) fn document(api: &Api, snapshot: &Overview, now: Time) -> Value {
    let last_contact = api.directory.get().last_contact;
    let mut document = patroni::member_status(snapshot, &api.settings.get(), last_contact, now);
    document.primacy.archiving =
        Option::as_ref(&api.status.archive_coverage.get()).map(|coverage| Archiving {
            ended: coverage.ended.is_some(),
            recorded_in_role: coverage.ended.clone(),
            timeout_seconds: Some(coverage.timeout_seconds),
            unarchived_seconds: Some(
                coverage.unarchived_since.map_or(0, |since| unix_seconds().saturating_sub(since)),
            ),
        });
    document.primacy.backup = Option::as_ref(&api.backup.get()).map(|report| json!(report));
    json!(document)
}

pub(crate) async fn patroni(State(api): State<Api>, request: Parts) -> ApiResponse {
    let complete = document(&api, &snapshot(&api), now());
    ApiResponse::json(StatusCode::OK, &error_texts::filter(&api, &request, complete, hide_in_member).await)
}

pub(crate) async fn cluster(State(api): State<Api>, request: Parts) -> ApiResponse {
    let node = api.status.node();
    let contents = api.directory.get();
    let settings = api.settings.get();
    let status = node.as_ref().map(|node| node.status(now()));
    let leader =
        status.as_ref().and_then(|status| patroni::leader(settings.name.as_str(), status, &contents));
    let end = status.as_ref().and_then(|status| status.leader_wal_end);
    let view = node.as_ref().map(|node| node.view().clone()).unwrap_or_default();
    let complete = patroni::cluster(&settings.scope, &contents, &view, leader, end);
    ApiResponse::json(StatusCode::OK, &error_texts::filter(&api, &request, complete, hide_in_cluster).await)
}

pub(crate) async fn history(State(api): State<Api>) -> ApiResponse {
    let history = patroni::history(&api.status.view(), &api.directory.get());
    ApiResponse::json(StatusCode::OK, &Value::Array(history))
}

pub(crate) async fn metrics(State(api): State<Api>) -> ApiResponse {
    let snapshot = snapshot(&api);
    let last_contact = api.directory.get().last_contact;
    let settings = api.settings.get();
    let mut body = crate::metrics::metrics(&snapshot, &settings, last_contact, now());
    if let Some(report) = &*api.etcd.get() {
        body += &managed_etcd::metrics(report, &settings);
    }
    body += &control::metrics(&api.poolers.pgbouncer.reports.borrow(), &settings);
    body += &backup::metrics(Option::as_ref(&api.backup.get()), &settings, unix_seconds().cast_signed());
    body += &warming::metrics(*api.warming.report.borrow(), &settings);
    ApiResponse::metrics(body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::test_api;
    use std::process::Command;

    #[test]
    fn an_exit_of_the_postmaster_shows_before_the_next_probe() {
        let api = test_api("");
        let mut postmaster = Command::new("sleep").arg("60").spawn().expect("a process");
        api.status
            .details
            .writer()
            .update(|details| details.postmaster = Some(postmaster.id().cast_signed()));
        let seen = || {
            let snapshot = snapshot(&api);
            (document(&api, &snapshot, now())["state"] == "stopped", snapshot.details.rejects_connections)
        };
        assert_eq!(seen(), (false, false));
        postmaster.kill().expect("killed");
        postmaster.wait().expect("reaped");
        assert_eq!(seen(), (true, true));
    }
}
