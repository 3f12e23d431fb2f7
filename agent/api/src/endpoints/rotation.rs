//! `POST /rotation`: one step of `primacy rotate`. Its signature replaces the password and the allowlist.

use crate::request::RequiredBody;
use crate::response::{ApiResponse, ApiResult};
use crate::state::Api;
use axum::extract::State;
use axum::http::StatusCode;
use primacy_features::credentials::rotation::Rotator;
use primacy_features::credentials::rotation::protocol::Signed;
use primacy_os::spawn_blocking;
use serde_json::json;
use tokio::sync::Semaphore;

/// Limits the threads that unauthenticated requests can occupy.
static VERIFICATIONS: Semaphore = Semaphore::const_new(1);

pub(crate) async fn post(State(api): State<Api>, body: RequiredBody) -> ApiResult {
    serve(api.rotator, body).await
}

pub(crate) async fn serve(rotator: Rotator, RequiredBody(body): RequiredBody) -> ApiResult {
    let signed: Signed = serde_json::from_slice(&body)
        .map_err(|_| ApiResponse::bad_request("the body is not a request of `primacy rotate`"))?;
    let permit = VERIFICATIONS.acquire().await;
    let work = move || {
        let refusal = |code| move |error: anyhow::Error| ApiResponse::text(code, format!("{error:#}"));
        let request = rotator.authenticate(&signed).map_err(refusal(StatusCode::FORBIDDEN))?;
        drop(permit);
        let report = rotator.execute(request).map_err(refusal(StatusCode::CONFLICT))?;
        Ok(ApiResponse::json(StatusCode::OK, &json!(report)))
    };
    spawn_blocking(work).await.map_err(|_| ApiResponse::exiting())?
}
