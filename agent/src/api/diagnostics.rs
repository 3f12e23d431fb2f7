//! `GET /diagnostics`: the report on this host from which `primacy doctor` checks it.

use super::response::ApiResponse;
use super::state::Api;
use crate::doctor::collect::host;
use axum::extract::State;
use axum::http::StatusCode;

pub(super) async fn get(State(api): State<Api>) -> ApiResponse {
    match serde_json::to_value(host::diagnostics(&api.settings.get()).await) {
        Ok(document) => ApiResponse::json(StatusCode::OK, &document),
        Err(error) => ApiResponse::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}
