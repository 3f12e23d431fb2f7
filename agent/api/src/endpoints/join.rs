//! `GET` and `POST /join`: admits a host that has a join token. The token replaces all other access controls.

use crate::request::RequiredBody;
use crate::response::{ApiResponse, ApiResult};
use crate::state::Api;
use axum::extract::State;
use axum::http::StatusCode;
use primacy_features::setup::admission::{self, Denial};
use primacy_features::setup::protocol::Request;
use serde_json::json;

pub(crate) async fn get(State(api): State<Api>) -> ApiResult {
    Ok(ApiResponse::json(StatusCode::OK, &json!(admission::hello(&api.settings.get()).await?)))
}

pub(crate) async fn post(State(api): State<Api>, RequiredBody(body): RequiredBody) -> ApiResult {
    let request: Request = serde_json::from_slice(&body)
        .map_err(|_| ApiResponse::bad_request("the body is not a request of `primacy join`"))?;
    let settings = api.settings.get();
    let credentials = admission::authenticate(&settings, &request).await?;
    let offer =
        admission::admit((&settings, &api.source, &api.connect_to_store()?), credentials, &request).await?;
    Ok(ApiResponse::json(StatusCode::OK, &json!(offer)))
}

impl From<Denial> for ApiResponse {
    fn from(denial: Denial) -> ApiResponse {
        match denial {
            Denial::NotOffered => ApiResponse::text(StatusCode::NOT_FOUND, "this member has no cluster CA"),
            Denial::Token(why) => ApiResponse::text(StatusCode::FORBIDDEN, why),
            Denial::Conflict(why) => ApiResponse::text(StatusCode::CONFLICT, why),
            Denial::Unavailable(why) => ApiResponse::unavailable(why),
        }
    }
}
