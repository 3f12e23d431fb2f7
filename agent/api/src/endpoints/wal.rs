//! `POST /wal`: accepts the WAL that the leader's server had not sent when it crashed.

use crate::response::{ApiResponse, ApiResult};
use crate::state::Api;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::StatusCode;
use primacy_instance::unsent_wal::Delivery;
use primacy_member::http::server::CLIENT_TIMEOUT;
use primacy_postgres::UnsentWal;
use tokio::time::timeout;

pub(crate) async fn post(State(api): State<Api>, body: Body) -> ApiResult {
    let settings = api.settings.get();
    let body =
        timeout(CLIENT_TIMEOUT, to_bytes(body, 2 * UnsentWal::BYTES_MAX)).await.ok().and_then(Result::ok);
    let delivery: Delivery = body.and_then(|body| serde_json::from_slice(&body).ok()).ok_or_else(|| {
        ApiResponse::bad_request(
            "expected a JSON object with scope, member, nonce and wal, as agents send it",
        )
    })?;
    match delivery.accept(&settings, api.status.clone()).await {
        Ok(()) => Ok(ApiResponse::text(StatusCode::OK, "written")),
        Err(error) => Err(ApiResponse::text(StatusCode::CONFLICT, error.to_string())),
    }
}
