//! Parts of requests that several handlers use: bodies with size and time limits, the client's identity, timestamps.

use crate::response::ApiResponse;
use axum::body::{Bytes, to_bytes};
use axum::extract::{FromRequest, Query, Request};
use axum::http::{StatusCode, header};
use jiff::Timestamp;
use jiff::civil::DateTime;
use primacy_member::http::server::CLIENT_TIMEOUT;
use serde_json::{Map, Value};
use tokio::time::timeout;

/// The size limit for request bodies.
const BODY_BYTES_MAX: usize = 64 << 10;

/// The query string as pairs of name and value.
pub(crate) type Params = Query<Vec<(String, String)>>;

/// A body that may be absent. Rejects with 413 if it is too large, and with 408 if it arrives too slowly.
pub(crate) struct OptionalBody(pub(crate) Bytes);

impl<S: Sync> FromRequest<S> for OptionalBody {
    type Rejection = ApiResponse;

    async fn from_request(request: Request, _: &S) -> Result<OptionalBody, ApiResponse> {
        match timeout(CLIENT_TIMEOUT, to_bytes(request.into_body(), BODY_BYTES_MAX)).await {
            Ok(Ok(body)) => Ok(OptionalBody(body)),
            Ok(Err(_)) => Err(ApiResponse::empty(StatusCode::PAYLOAD_TOO_LARGE)),
            Err(_) => Err(ApiResponse::empty(StatusCode::REQUEST_TIMEOUT)),
        }
    }
}

/// Like [`OptionalBody`], but also rejects with 411 if the header announces no body.
pub(crate) struct RequiredBody(pub(crate) Bytes);

impl<S: Sync> FromRequest<S> for RequiredBody {
    type Rejection = ApiResponse;

    async fn from_request(request: Request, state: &S) -> Result<RequiredBody, ApiResponse> {
        let headers = request.headers();
        if !headers.contains_key(header::CONTENT_LENGTH) && !headers.contains_key(header::TRANSFER_ENCODING) {
            return Err(ApiResponse::empty(StatusCode::LENGTH_REQUIRED));
        }
        OptionalBody::from_request(request, state).await.map(|OptionalBody(body)| RequiredBody(body))
    }
}

/// Parses the time of a scheduled `action`, which must include a UTC offset. The messages are Patroni's.
pub(crate) fn parse_schedule(text: &str, action: &str) -> Result<Timestamp, ApiResponse> {
    text.parse().map_err(|_| match text.parse::<DateTime>() {
        Ok(_) => {
            ApiResponse::bad_request(format!("Timezone information is mandatory for the scheduled {action}"))
        }
        Err(_) => ApiResponse::text(
            StatusCode::UNPROCESSABLE_ENTITY,
            "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601",
        ),
    })
}

/// The first value of a parameter of the query string.
pub(crate) fn parameter<'a>(query: &'a [(String, String)], name: &str) -> Option<&'a str> {
    query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
}

/// The JSON object in the body of a command.
#[derive(Default)]
pub(crate) struct Fields(pub(crate) Map<String, Value>);

impl Fields {
    pub(crate) fn required(body: &[u8]) -> Result<Fields, ApiResponse> {
        Fields::parse(body).ok_or_else(|| ApiResponse::bad_request("expected a JSON object"))
    }

    /// An empty body has no fields.
    pub(crate) fn optional(body: &[u8]) -> Result<Fields, ApiResponse> {
        let fields = if body.is_empty() { Some(Fields::default()) } else { Fields::parse(body) };
        fields.ok_or_else(|| ApiResponse::bad_request("expected a JSON object, or nothing"))
    }

    fn parse(body: &[u8]) -> Option<Fields> {
        let Ok(Value::Object(fields)) = serde_json::from_slice(body) else { return None };
        Some(Fields(fields))
    }

    /// A field that is not null.
    pub(crate) fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name).filter(|value| !value.is_null())
    }

    /// A field that is a string, unless it is empty.
    pub(crate) fn text(&self, name: &str) -> Option<String> {
        self.get(name)?.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
    }

    /// A Boolean field, which is false if it is missing.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, ApiResponse> {
        let flag = self.get(name).map_or(Some(false), Value::as_bool);
        flag.ok_or_else(|| ApiResponse::bad_request(format!("{name}: true or false")))
    }
}
