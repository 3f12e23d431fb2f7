//! `POST /reload`: reads the configuration again, like `SIGHUP`.

use crate::request::OptionalBody;
use crate::response::ApiResponse;
use crate::state::Api;
use axum::extract::State;
use axum::http::StatusCode;
use primacy_member::http::{Answer, Outcome};

/// With this body, the response contains the number under which `GET /events` reports the result of the reload.
pub const NUMBERED: &str = r#"{"numbered":true}"#;

pub(crate) async fn post(State(api): State<Api>, OptionalBody(body): OptionalBody) -> ApiResponse {
    let request = api.status.request_reload();
    let number = if body == NUMBERED { format!(" {request}") } else { String::new() };
    let text = format!("reload{number} scheduled");
    Answer { code: StatusCode::ACCEPTED, outcome: Outcome::Reloading { request }, text }.into()
}
