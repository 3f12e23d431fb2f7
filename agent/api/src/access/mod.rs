//! The rules that a route can declare for its clients, and their enforcement. A handler checks no credentials.

pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod error_texts;
mod origin;

use crate::request::OptionalBody;
use crate::response::ApiResponse;
use crate::state::Api;
use axum::body::{Body, Bytes};
use axum::extract::{FromRequest as _, Request};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use primacy_member::http::privacy;
use primacy_member::http::server::ClientInfo;
use primacy_member::settings::{Section, pause};
use primacy_store::records::permits::{self, Permit};
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;

/// Limits the connections to the store that unauthenticated requests can open.
static PERMIT_CHECKS: Semaphore = Semaphore::const_new(2);

/// Who may call a route.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Callers {
    /// Every client.
    Anyone,
    /// The clients that pass the configured controls. If there are none, a change needs a member's host or a [`Permit`].
    Operators,
    /// Like `Operators`, but the leader's agent need not be on the allowlist.
    Leader,
    /// Like `Operators`, but nobody if the API has no authentication. This is for requests that give full control, or data.
    Authenticated,
    /// Like `Authenticated`, except for a body that only starts or ends maintenance mode. That needs no more trust than a switchover.
    AuthenticatedOrPause,
    /// Like `Authenticated`, but a [`Permit`] serves if the API has no authentication.
    AuthenticatedOrPermit,
    /// The request has a signature from the CA's key or a pooler's key, which the handler verifies. Its sender has no other credential.
    Signed,
}

/// What a route requires of a request.
#[derive(Clone, Copy)]
pub(crate) struct Rule {
    callers: Callers,
    /// The request or the response has contents of the database, so it needs TLS if replication uses it.
    pub(crate) carries_data: bool,
}

impl Rule {
    pub(crate) fn new(callers: Callers) -> Rule {
        Rule { callers, carries_data: false }
    }
}

/// An extension of a request, which is set once its client has passed a control that not every client passes.
#[derive(Clone, Default)]
pub(crate) struct Identified(pub(crate) Arc<OnceLock<()>>);

pub(crate) fn is_mutating(method: &Method) -> bool {
    [Method::POST, Method::PATCH, Method::PUT, Method::DELETE].contains(method)
}

/// The part of a path that selects the resource.
pub(crate) fn first_segment(path: &str) -> &str {
    path.split('/').nth(1).unwrap_or_default()
}

/// Returns `request` if it satisfies `rule`, and otherwise the response to it.
pub(crate) async fn admit(api: &Api, rule: Rule, request: Request) -> Result<Request, Box<Response>> {
    let is_from_dashboard = origin::is_from_dashboard(request.headers());
    enforce(api, rule, request).await.map_err(|refusal| {
        let mut response = refusal.into_response();
        // A challenge would make the browser show its own password prompt, and cache the answer.
        if is_from_dashboard {
            response.headers_mut().remove(header::WWW_AUTHENTICATE);
        }
        Box::new(response)
    })
}

async fn enforce(api: &Api, rule: Rule, request: Request) -> Result<Request, ApiResponse> {
    // A reload must not change the settings between the checks and the conclusion from them.
    let settings = api.settings.get();
    let rest = &settings.rest;
    if is_mutating(request.method()) {
        origin::check(rest, request.headers())?;
    }
    let mut needs_permit = false;
    if ![Callers::Anyone, Callers::Signed].contains(&rule.callers) {
        let client = request.extensions().get::<ClientInfo>().cloned().unwrap_or_default();
        let is_leader =
            rule.callers == Callers::Leader && auth::may_be_leader(api, &client, request.headers());
        auth::check(api, rest, &client, request.headers(), is_leader).await?;
        let is_stranger =
            rest.admits_only_members() && !is_leader && !auth::is_members_host(api, &client).await;
        needs_permit = is_stranger && is_mutating(request.method());
        if let Some(Identified(mark)) = request.extensions().get().filter(|_| !rest.is_open() && !is_stranger)
        {
            mark.get_or_init(|| ());
        }
    }
    let request = if rest.authenticates() {
        request
    } else {
        admit_unauthenticated(api, rule.callers, needs_permit, request).await?
    };
    if rule.carries_data {
        privacy::check_server(&settings).map_err(|exposure| forbidden(exposure.to_string()))?;
    }
    Ok(request)
}

/// Decides on a request to an API that has no authentication. `needs_permit` means that it is a change from another host than a
/// member's, and that no allowlist admits it.
async fn admit_unauthenticated(
    api: &Api,
    callers: Callers,
    needs_permit: bool,
    request: Request,
) -> Result<Request, ApiResponse> {
    let needs_permit = needs_permit || callers == Callers::AuthenticatedOrPermit;
    if callers == Callers::Authenticated {
        return Err(needs_authentication(request.uri().path()));
    }
    if !needs_permit && callers != Callers::AuthenticatedOrPause {
        return Ok(request);
    }
    let request = buffered(request).await?;
    if callers == Callers::AuthenticatedOrPause && !only_changes_pause(request.body()) {
        return Err(needs_authentication(request.uri().path()));
    }
    if needs_permit {
        redeem_permit(api, callers, &request).await?;
    }
    Ok(request.map(Body::from))
}

/// Reads the body.
async fn buffered(request: Request) -> Result<Request<Bytes>, ApiResponse> {
    let (head, body) = request.into_parts();
    let OptionalBody(body) = OptionalBody::from_request(Request::from_parts(head.clone(), body), &()).await?;
    Ok(Request::from_parts(head, body))
}

fn forbidden(text: impl Into<String>) -> ApiResponse {
    ApiResponse::text(StatusCode::FORBIDDEN, text)
}

fn needs_authentication(path: &str) -> ApiResponse {
    let remedy = "requires authentication: set restapi.authentication or restapi.verify_client";
    forbidden(match first_segment(path) {
        "config" => format!(
            "the configuration includes commands that all members run, so changing it {remedy}, or use primacy edit-config"
        ),
        _ => format!("this request {remedy}"),
    })
}

fn only_changes_pause(body: &[u8]) -> bool {
    let section = serde_json::from_slice::<Section>(body).unwrap_or_default();
    !section.is_empty() && pause::without(section).is_empty()
}

async fn redeem_permit(api: &Api, callers: Callers, request: &Request<Bytes>) -> Result<(), ApiResponse> {
    let resource = format!("/{}", first_segment(request.uri().path()));
    let authorization = request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let Some(permit) = Permit::presented(authorization.unwrap_or_default(), &resource, request.body()) else {
        let others = match callers {
            Callers::AuthenticatedOrPermit => "",
            _ => ". Other programs must run on a member's host, or on one in restapi.allowlist",
        };
        return Err(forbidden(format!(
            "{}: without restapi.authentication or restapi.verify_client, this request is accepted only from a primacy command \
             or agent that can write to the store; if you have used one, upgrade it{others}",
            permits::REQUIRED
        )));
    };
    let _turn = PERMIT_CHECKS.acquire().await;
    match permit.redeem(&api.connect_to_store()?).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(forbidden(
            "the request's permit is not in this member's store; check that both use the same store, namespace and scope, and repeat \
             the command",
        )),
        Err(error) => Err(ApiResponse::unavailable(format!(
            "it cannot check the request's permit in the store: {error}"
        ))),
    }
}

#[cfg(test)]
mod tests;
