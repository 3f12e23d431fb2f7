//! `GET /events`: streams one line of JSON per event, starting with the buffered events.

use crate::access::error_texts;
use crate::request::{Params, parameter};
use crate::response::ApiResponse;
use crate::state::Api;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::header;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures_util::TryStreamExt as _;
use primacy_member::status::events::{Listener, TooSlow};

/// `?since=ID` skips the events up to that ID. `?follow=false` ends the response after the buffered events.
pub(crate) async fn get(
    State(api): State<Api>,
    Query(query): Params,
    request: Parts,
) -> Result<Response, ApiResponse> {
    let since = parameter(&query, "since").map(str::parse).transpose();
    let since = since.map_err(|_| ApiResponse::bad_request("since must be the id of an event"))?;
    let follow = !matches!(parameter(&query, "follow"), Some("false" | "no" | "0"));
    let listener = api.status.events.listen(since, follow);
    let listener =
        listener.ok_or_else(|| ApiResponse::unavailable("too many clients are reading /events"))?;
    let shows_errors = error_texts::are_visible(&api, &request).await;
    // The body reads further events only when the connection can take more data.
    let feed = futures_util::stream::try_unfold(listener, next);
    let feed =
        feed.map_ok(move |lines| if shows_errors { lines } else { error_texts::hide_in_events(&lines) });
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(feed)).into_response())
}

/// The next piece of the response. An error ends the connection, so that the client notices the gap.
async fn next(mut listener: Listener) -> Result<Option<(String, Listener)>, TooSlow> {
    Ok(listener.next().await?.map(|lines| (lines, listener)))
}
