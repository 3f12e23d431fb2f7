//! `GET /diagnostics`: the report on this host from which `primacy doctor` checks it. With `?software`, the report on its
//! locales and extensions, which needs a session in each database. With `?old-directories`, what a major upgrade has left.

use crate::access::auth;
use crate::doctor::collect::{host, routes, sessions, software};
use crate::doctor::crash::CrashHandling;
use crate::doctor::facts::MemberReport;
use crate::response::ApiResponse;
use crate::state::Api;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use primacy_core::instance::Instance;
use primacy_features::procedure::old_directories;
use primacy_member::host::clock::now;
use primacy_member::host::tasks::blocking;
use primacy_postgres::Instant;

pub(crate) async fn get(State(api): State<Api>, uri: Uri) -> ApiResponse {
    if uri.query() == Some(old_directories::QUERY) {
        return left_by_upgrade(&api).await;
    }
    if uri.query() == Some("software")
        && let Some(postgres) = api.postgres.clone()
    {
        let deadline = Instant::now() + software::EXAMINATION_TIME;
        let check = api.runtime.spawn(async move {
            // Concurrent requests must not use up the server's connections.
            static TURNS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(2);
            let _turn = TURNS.acquire().await;
            postgres.check_software(deadline).await.map_err(|error| error.to_string())
        });
        let report = check.await.unwrap_or_else(|error| Err(error.to_string()));
        return ApiResponse::json(StatusCode::OK, &serde_json::json!(report));
    }
    let settings = api.settings.get();
    let overview = api.status.overview();
    let postmaster = overview.details.postmaster;
    let (mut report, routes, memory, copies, debian, sessions, denied) = tokio::join!(
        host::diagnostics(&settings),
        routes::inspect(&settings, &api.status, &api.directory, &api.proxies, &api.poolers),
        host::memory(postmaster),
        host::copies(settings.clone()),
        host::debian_clusters(&settings),
        examine_sessions(&api),
        auth::denied_members(&api)
    );
    let crash = CrashHandling::of(&settings, &api.directory, &api.status.view(), &denied);
    report.host.scheduling = Some(host::scheduling(&settings, postmaster));
    report.host.routes = Some(routes);
    report.member = MemberReport {
        memory,
        copies: Some(copies),
        debian_clusters: Some(debian),
        crash: Some(crash),
        poolers: api.poolers.recent(),
        new_session: sessions.as_ref().map(|it| it.new_session.clone()).unwrap_or_default(),
        workload: sessions.map(|it| it.workload),
        replay_stalled_seconds: overview.replay_stalled_seconds(now()),
        stream_problem: overview.stream_problem,
    };
    report.finished_ms = jiff::Timestamp::now().as_millisecond();
    match serde_json::to_value(report) {
        Ok(document) => ApiResponse::json(StatusCode::OK, &document),
        Err(error) => ApiResponse::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

/// `None` unless PostgreSQL accepts sessions.
async fn examine_sessions(api: &Api) -> Option<sessions::Sessions> {
    let node = api.status.idle_node()?;
    let is_ready =
        matches!(node.instance(), Instance::Primary { .. } | Instance::Standby { ready: true, .. });
    if !is_ready || node.is_suspended() {
        return None;
    }
    api.runtime.spawn(sessions::examine(api.postgres.clone()?)).await.ok()
}

async fn left_by_upgrade(api: &Api) -> ApiResponse {
    let has_switched = api.status.node_is(|node| !node.is_store_stale() && !node.is_replaced());
    let (Some(postgres), true) = (api.postgres.clone(), has_switched) else {
        return ApiResponse::unavailable("it may not have replaced its data directory yet");
    };
    match blocking(move || old_directories::find(&postgres)).await {
        Ok(report) => ApiResponse::json(StatusCode::OK, &serde_json::json!(report)),
        Err(error) => ApiResponse::text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}")),
    }
}
