//! `POST /upgrade-bundle`: sends a standby the result of `pg_upgrade`.

use crate::request::RequiredBody;
use crate::response::ApiResponse;
use crate::state::Api;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use futures_util::stream::try_unfold;
use primacy_member::host::tasks::blocking;
use serde_json::Value;
use std::fs::File;
use std::io::{self, Read as _};

const CHUNK_BYTES: u64 = 1 << 20;

pub(crate) async fn post(
    State(api): State<Api>,
    RequiredBody(body): RequiredBody,
) -> Result<Body, ApiResponse> {
    let id = serde_json::from_slice::<Value>(&body).ok().and_then(|body| body["procedure"].as_u64());
    let id =
        id.ok_or_else(|| ApiResponse::bad_request("expected a JSON object with the number of a procedure"))?;
    let missing = || ApiResponse::text(StatusCode::NOT_FOUND, "this member has no bundle of that procedure");
    let postgres = api.postgres.ok_or_else(missing)?;
    let file = blocking(move || File::open(postgres.upgrade_bundle(id))).await.map_err(|_| missing())?;
    Ok(Body::from_stream(try_unfold(file, |file| {
        blocking(move || {
            let mut chunk = Vec::new();
            let length = (&file).take(CHUNK_BYTES).read_to_end(&mut chunk)?;
            io::Result::Ok((length > 0).then_some((chunk, file)))
        })
    })))
}
