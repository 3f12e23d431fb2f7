//! Hides the texts that can quote PostgreSQL, pgBackRest or a user's command. They can name relations and files, and contain secrets.

use super::auth;
use crate::state::Api;
use axum::http::request::Parts;
use primacy_member::status::QUOTING_WAITS;
use serde_json::Value;
use std::time::Duration;
use tokio::time::timeout;

/// Replaces a hidden text.
const HIDDEN: &str = "(hidden without REST credentials; run `primacy doctor`, or see the agent's log)";

/// The fields of a member's description that hold such a text.
const FIELDS: [&str; 9] = [
    "/start_error",
    "/commit_library/error",
    "/archive/error",
    "/primacy/backup/repository_error",
    "/primacy/backup/listing_error",
    "/primacy/backup/waits",
    "/primacy/backup/backups/error",
    "/primacy/backup/verifications/error",
    "/primacy/backup/checks/error",
];

/// The kinds of events whose sentence can be such a text.
const EVENTS: [&str; 5] = ["automatic_restart", "failed", "planned", "procedure", "reload"];

/// How long the names in the allowlist may take to resolve. Other agents need a member's status during an outage of DNS.
const PATIENCE: Duration = Duration::from_millis(100);

/// Whether the client may see the texts. It must be allowed to change the cluster.
pub(crate) async fn are_visible(api: &Api, request: &Parts) -> bool {
    timeout(PATIENCE, auth::is_authorized(api, request)).await.unwrap_or(false)
}

/// Chooses the version of a `complete` document for the client. Its credentials are checked only if that matters.
pub(crate) async fn filter(api: &Api, request: &Parts, complete: Value, hide: fn(&mut Value)) -> Value {
    let mut public = complete.clone();
    hide(&mut public);
    if public != complete && are_visible(api, request).await { complete } else { public }
}

/// Hides the texts in the body of `GET /patroni`, or in an entry of a list of members.
pub(crate) fn hide_in_member(member: &mut Value) {
    for field in FIELDS {
        if let Some(Value::String(text)) = member.pointer_mut(field) {
            HIDDEN.clone_into(text);
        }
    }
    if let Some(Value::String(text)) = member.get_mut("waits")
        && let Some(introduction) = QUOTING_WAITS.into_iter().find(|it| text.starts_with(it))
    {
        *text = format!("{introduction}{HIDDEN}");
    }
}

/// Hides the texts in the body of `GET /cluster` or `GET /ui/state`.
pub(crate) fn hide_in_cluster(cluster: &mut Value) {
    if let Some(Value::Array(members)) = cluster.get_mut("members") {
        members.iter_mut().for_each(hide_in_member);
    }
}

/// Hides the texts in lines of `GET /events`.
pub(crate) fn hide_in_events(lines: &str) -> String {
    let mut public = String::new();
    for line in lines.lines() {
        let mut event: Value = serde_json::from_str(line).unwrap_or_default();
        if EVENTS.iter().any(|kind| event["kind"] == *kind) {
            event["sentence"] = HIDDEN.into();
            // The core's `Failure::Other`.
            if let Some(text) = event.pointer_mut("/fields/why/other") {
                *text = HIDDEN.into();
            }
            public += &event.to_string();
        } else {
            public += line;
        }
        public.push('\n');
    }
    public
}

#[cfg(test)]
mod tests {
    use crate::routes::router;
    use crate::state::{Api, local_client, test_api};
    use axum::body::{Body, to_bytes};
    use axum::extract::Request;
    use hyper::service::Service as _;
    use hyper_util::service::TowerToHyperService;
    use primacy_core::Event;
    use primacy_core::instance::{Failure, Op};
    use primacy_features::backup::report::Report;
    use primacy_store::records::directory::Member;
    use serde_json::json;

    const TEXT: &str = "relation salaries";

    /// A member for which every external program has failed with [`TEXT`].
    fn failing(restapi: &str) -> Api {
        let api = test_api(restapi);
        let text = Some(TEXT.to_owned());
        api.status.start_error.writer().set(text.clone());
        let mut report = Report::default();
        report.repository_error.clone_from(&text);
        report.waits.clone_from(&text);
        report.backups.error.clone_from(&text);
        report.checks.error.clone_from(&text);
        report.verifications.error = text;
        api.backup.writer().set(Some(report));
        let key = crate::patroni::member(
            &api.status.overview(),
            &api.settings.get(),
            primacy_member::host::clock::now(),
        );
        let mut archiving = Member::default();
        archiving.more.insert("archive".to_owned(), json!({"error": TEXT}));
        api.directory
            .update(|contents| contents.members.extend([("a".into(), key), ("b".into(), archiving)]));
        api.status.events.emit("reload", &TEXT, &json!({"done": false}));
        let failed = Event::Failed { op: Op::StartStandby, why: Failure::Other(TEXT.into()) };
        api.status.events.emit_core(&failed, &failed.to_string());
        api
    }

    async fn shows_text(api: &Api, path: &str, authorization: &str) -> bool {
        let request = Request::get(path)
            .extension(local_client())
            .header("authorization", authorization)
            .body(Body::empty());
        let Ok(response) =
            TowerToHyperService::new(router(api.clone())).call(request.expect("a request")).await;
        let body = to_bytes(response.into_body(), usize::MAX).await.expect("a body");
        String::from_utf8_lossy(&body).contains(TEXT)
    }

    #[tokio::test]
    async fn only_clients_that_may_change_the_cluster_see_the_errors_of_programs() {
        let open = failing("allowlist: 0.0.0.0/0");
        let closed = failing("authentication: {username: u, password: p}");
        let listed = failing("allowlist: 10.0.0.0/8");
        for path in ["/patroni", "/cluster", "/events?follow=false", "/health", "/ui/state"] {
            assert!(shows_text(&open, path, "").await, "{path}");
            assert!(!shows_text(&closed, path, "").await, "{path}");
            assert!(!shows_text(&closed, path, "Basic dTp4").await, "{path}");
            assert!(!shows_text(&listed, path, "").await, "{path}");
            let takes_credentials = !["/health", "/ui/state"].contains(&path);
            assert_eq!(shows_text(&closed, path, "Basic dTpw").await, takes_credentials, "{path}");
        }
    }
}
