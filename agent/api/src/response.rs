//! The response type of all handlers except the event stream.

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use primacy_member::http::{Answer, Outcome};
use serde_json::Value;

/// A status code with a text or JSON body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiResponse {
    pub(crate) code: StatusCode,
    pub(crate) content_type: &'static str,
    pub(crate) body: String,
    pub(crate) outcome: Option<Outcome>,
}

/// The result of a handler that can reject a request early with `?`. Both variants are sent to the client.
pub(crate) type ApiResult = Result<ApiResponse, ApiResponse>;

impl ApiResponse {
    /// A plain message. Its content type is `text/html`, as in Patroni.
    pub(crate) fn text(code: StatusCode, text: impl Into<String>) -> ApiResponse {
        ApiResponse { code, content_type: "text/html", body: text.into(), outcome: None }
    }

    pub(crate) fn json(code: StatusCode, document: &Value) -> ApiResponse {
        ApiResponse { code, content_type: "application/json", body: document.to_string(), outcome: None }
    }

    pub(crate) fn metrics(body: String) -> ApiResponse {
        let content_type = "text/plain; version=0.0.4; charset=utf-8";
        ApiResponse { code: StatusCode::OK, content_type, body, outcome: None }
    }

    pub(crate) fn empty(code: StatusCode) -> ApiResponse {
        ApiResponse::text(code, "")
    }

    pub(crate) fn unavailable(text: impl Into<String>) -> ApiResponse {
        ApiResponse::text(StatusCode::SERVICE_UNAVAILABLE, text)
    }

    /// The response to a command that the node did not answer because the agent is shutting down.
    pub(crate) fn exiting() -> ApiResponse {
        ApiResponse::unavailable("the agent is about to exit")
    }

    pub(crate) fn bad_request(text: impl Into<String>) -> ApiResponse {
        ApiResponse::text(StatusCode::BAD_REQUEST, text)
    }

    /// The response of a health check that has no document.
    pub(crate) fn check(passed: bool) -> ApiResponse {
        ApiResponse::empty(if passed { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE })
    }
}

impl From<Answer> for ApiResponse {
    fn from(answer: Answer) -> ApiResponse {
        ApiResponse { outcome: Some(answer.outcome), ..ApiResponse::text(answer.code, answer.text) }
    }
}

impl IntoResponse for ApiResponse {
    fn into_response(self) -> Response {
        let mut response = Response::new(Body::from(self.body));
        *response.status_mut() = self.code;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(self.content_type));
        if let Some(outcome) = self.outcome {
            headers.insert(Outcome::HEADER, outcome.to_header());
        }
        if self.code == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"Patroni\""));
        }
        response
    }
}
