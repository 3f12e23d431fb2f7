//! `GET /events`: streams one line of JSON per event, starting with the buffered events.

use super::request::Params;
use super::response::ApiResponse;
use super::state::Api;
use crate::status::events::{Listener, TooSlow};
use axum::body::{Body, Bytes};
use axum::extract::{Query, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use hyper::body::Frame;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// `?since=ID` skips the events up to that ID. `?follow=false` ends the response after the buffered events.
pub(super) async fn get(State(api): State<Api>, Query(query): Params) -> Result<Response, ApiResponse> {
    let value = |wanted: &str| query.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str());
    let since = value("since").map(str::parse).transpose();
    let since =
        since.map_err(|_| ApiResponse::text(StatusCode::BAD_REQUEST, "since must be the id of an event"))?;
    let follow = !matches!(value("follow"), Some("false" | "no" | "0"));
    let listener = api.status.events.listen(since, follow);
    let listener =
        listener.ok_or_else(|| ApiResponse::unavailable("too many clients are reading /events"))?;
    let mut response = Response::new(Body::new(Feed { next: Box::pin(next(listener)) }));
    let content_type = HeaderValue::from_static("application/x-ndjson");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    Ok(response)
}

type Next = Result<Option<(String, Listener)>, TooSlow>;

/// A response body that reads further events only when the connection can take more data.
struct Feed {
    next: Pin<Box<dyn Future<Output = Next> + Send>>,
}

async fn next(mut listener: Listener) -> Next {
    Ok(listener.next().await?.map(|lines| (lines, listener)))
}

impl hyper::body::Body for Feed {
    type Data = Bytes;
    type Error = TooSlow;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, TooSlow>>> {
        let frame = ready!(self.next.as_mut().poll(cx)).transpose();
        Poll::Ready(frame.map(|next| {
            let (lines, listener) = next?;
            self.next = Box::pin(self::next(listener));
            Ok(Frame::data(Bytes::from(lines)))
        }))
    }
}
