//! `POST /backup`: the requests of `primacy backup` and `primacy restore`.

use crate::request::RequiredBody;
use crate::response::{ApiResponse, ApiResult};
use crate::state::Api;
use axum::extract::State;
use axum::http::StatusCode;
use primacy_features::backup::member::Member;
use tokio::sync::Semaphore;

/// Limits the threads that a hanging repository can occupy.
static REQUESTS: Semaphore = Semaphore::const_new(4);

pub(crate) async fn post(State(api): State<Api>, RequiredBody(body): RequiredBody) -> ApiResult {
    // The parser's message could quote a secret.
    let request = serde_json::from_slice(&body)
        .map_err(|_| ApiResponse::bad_request("the body is not a request of `primacy backup`"))?;
    let postgres = api.postgres.clone().ok_or_else(|| ApiResponse::unavailable("it has no database"))?;
    let sessions = &api.runtime;
    let member = Member {
        settings: api.settings.get(),
        source: api.source.clone(),
        status: api.status.clone(),
        postgres,
        sessions: sessions.clone(),
    };
    let permit = REQUESTS
        .try_acquire()
        .map_err(|_| ApiResponse::unavailable("its earlier requests still wait for the repository"))?;
    let served = primacy_os::spawn_blocking(move || (member.serve(request), permit).0).await;
    match served.map_err(|_| ApiResponse::exiting())? {
        Ok(response) => Ok(ApiResponse::json(StatusCode::OK, &response)),
        Err(error) => Err(ApiResponse::text(StatusCode::CONFLICT, format!("{error:#}"))),
    }
}
