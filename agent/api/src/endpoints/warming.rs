//! `GET /warming`: the primary's most used pages. `POST /warming`: a standby loads them before a switchover.

use crate::request::OptionalBody;
use crate::response::ApiResponse;
use crate::state::Api;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use primacy_core::policy::disk_space::Level;
use primacy_features::warming::{SWITCHOVER_WAIT, survey};
use primacy_member::host::clock::now;

pub(crate) async fn get(State(api): State<Api>, uri: Uri) -> Response {
    let may_survey = api.settings.get().warming_rate.is_some()
        && api.status.disk.get().level < Level::Filling
        && api
            .status
            .node_is(|node| node.is_primary(now()) && !node.is_paused() && !node.is_stopping_postgres());
    let (Some(postgres), true) = (api.postgres.clone(), may_survey) else {
        return StatusCode::NO_CONTENT.into_response();
    };
    match api.runtime.spawn(survey::list(postgres, uri.query() == Some("fresh"))).await {
        Ok(Ok(list)) => list.into_response(),
        Ok(Err(reason)) => (StatusCode::INTERNAL_SERVER_ERROR, reason).into_response(),
        Err(_) => StatusCode::NO_CONTENT.into_response(),
    }
}

pub(crate) async fn post(State(api): State<Api>, uri: Uri, _: OptionalBody) -> ApiResponse {
    if api.settings.get().warming_rate.is_some() {
        let _ = tokio::time::timeout(SWITCHOVER_WAIT, api.warming.hurry(uri.query() == Some("chosen"))).await;
    }
    ApiResponse::empty(StatusCode::NO_CONTENT)
}
