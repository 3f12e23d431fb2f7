//! `GET /diagnostics`: the report on this host from which `primacy doctor` checks it.

use super::response::ApiResponse;
use super::state::Api;
use crate::doctor::collect::{host, routes};
use axum::extract::State;
use axum::http::StatusCode;

pub(super) async fn get(State(api): State<Api>) -> ApiResponse {
    let settings = api.settings.get();
    let (mut report, routes) =
        tokio::join!(host::diagnostics(&settings), routes::inspect(&settings, &api.status, &api.directory));
    report.host.scheduling = Some(host::scheduling(&settings, api.status.overview().details.postmaster));
    (report.host.routes, report.finished_ms) = (Some(routes), jiff::Timestamp::now().as_millisecond());
    match serde_json::to_value(report) {
        Ok(document) => ApiResponse::json(StatusCode::OK, &document),
        Err(error) => ApiResponse::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}
