//! The REST interface, with Patroni's paths, codes and documents.

mod dynamic;
mod events;
mod failover;
mod failsafe;
mod health;
pub mod origin;
mod reinitialize;
mod restart;
mod serve;
pub mod switchover;

use crate::config::{Settings, Source};
use crate::control::restart::Restarts;
use crate::host::clock::{duration, now};
use crate::patroni;
use crate::status::{StatusHandle, StatusSnapshot};
use crate::store::StoreClient;
use crate::store::directory::Directory;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use dynamic::is_about_a_pause;
use health::Facts;
use origin::Origin;
use primacy_core::{Node, Span, Time};
use primacy_tls::Clients;
use serde_json::Value;
use serve::Proved;
pub use serve::{AcceptGate, start};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// No request needs more.
const BODY_BYTES_MAX: usize = 64 << 10;

/// How long a client may take for each of: the header, also after the request before; the body; its answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// With this body the answer to `POST /reload` has the number by which `/events` tells what came of it.
pub const NUMBERED: &str = r#"{"numbered":true}"#;

/// What the answers are made from.
#[derive(Clone)]
pub struct Api {
    /// See [`StatusHandle`].
    pub board: StatusHandle,
    /// See [`Directory`].
    pub directory: Directory,
    /// See [`Restarts`].
    pub restarts: Restarts,
    /// See [`Settings`].
    pub settings: Arc<Settings>,
    /// Where these are from.
    pub source: Source,
    /// The way to the store, as far as it is known.
    pub etcd: StoreClient,
}

/// A code and a text or document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    code: StatusCode,
    content_type: &'static str,
    body: String,
}

impl Answer {
    fn text(code: StatusCode, text: impl Into<String>) -> Answer {
        Answer { code, content_type: "text/html", body: text.into() }
    }

    fn json(code: StatusCode, document: &Value) -> Answer {
        Answer { code, content_type: "application/json", body: document.to_string() }
    }

    fn code(code: StatusCode) -> Answer {
        Answer::text(code, "")
    }
}

impl IntoResponse for Answer {
    fn into_response(self) -> Response {
        let mut response = Response::new(Body::from(self.body));
        *response.status_mut() = self.code;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(self.content_type));
        if self.code == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"Patroni\""));
        }
        response
    }
}

async fn answer(
    State(api): State<Api>,
    Query(query): Query<Vec<(String, String)>>,
    request: Request,
) -> Response {
    let (parts, body) = request.into_parts();
    let path = parts.uri.path();
    let segment = path.split('/').nth(1).unwrap_or_default();
    let headers = api.settings.rest.headers.clone();
    let answer = match parts.method {
        Method::GET if segment == "events" => {
            let mut events = events::get(&api.board.events, &query);
            events.headers_mut().extend(headers);
            return events;
        }
        Method::GET => api.get(segment, path, &query),
        Method::HEAD | Method::OPTIONS => Answer::code(api.health(path, &query).0),
        Method::POST | Method::PATCH | Method::PUT | Method::DELETE => match api.allowed(&parts).await {
            Err(refused) => refused,
            Ok(()) if lacks_body(&parts, segment) => Answer::code(StatusCode::LENGTH_REQUIRED),
            Ok(()) => match timeout(PATIENCE, to_bytes(body, BODY_BYTES_MAX)).await {
                Ok(Ok(body)) => api.change(&parts.method, segment, &body).await,
                Ok(Err(_)) => Answer::code(StatusCode::PAYLOAD_TOO_LARGE),
                Err(_) => Answer::code(StatusCode::REQUEST_TIMEOUT),
            },
        },
        _ => Answer::code(StatusCode::NOT_IMPLEMENTED),
    };
    let mut response = answer.into_response();
    response.headers_mut().extend(headers);
    response
}

/// Whether a request that means nothing without a body doesn't even announce one.
fn lacks_body(request: &Parts, segment: &str) -> bool {
    let needs = match request.method {
        Method::POST => ["switchover", "failover", "failsafe"].contains(&segment),
        Method::PATCH | Method::PUT => segment == "config",
        _ => false,
    };
    needs
        && ![header::CONTENT_LENGTH, header::TRANSFER_ENCODING]
            .iter()
            .any(|name| request.headers.contains_key(name))
}

impl Api {
    fn get(&self, segment: &str, path: &str, query: &[(String, String)]) -> Answer {
        match segment {
            "patroni" => Answer::json(StatusCode::OK, &self.status()),
            "cluster" => Answer::json(StatusCode::OK, &self.cluster()),
            "history" => {
                let view =
                    self.board.lock().node.as_ref().map(|node| node.view().clone()).unwrap_or_default();
                let history = patroni::history(&view, &self.directory.lock());
                Answer::json(StatusCode::OK, &Value::Array(history))
            }
            "config" => self.dynamic(),
            "failsafe" => self.failsafe(),
            "metrics" => self.metrics(),
            "liveness" => Answer::code(self.liveness()),
            "readiness" => Answer::code(code(self.facts().ready(query))),
            _ => {
                let (code, status) = self.health(path, query);
                Answer::json(code, &status)
            }
        }
    }

    async fn change(&self, method: &Method, segment: &str, body: &Bytes) -> Answer {
        match (method, segment) {
            (&Method::POST, _) => self.post(segment, body).await,
            (&Method::DELETE, "switchover") => self.forget_switchover().await,
            (&Method::DELETE, "restart") => restart::delete(&self.restarts).await,
            (&Method::DELETE, _) => Answer::code(StatusCode::NOT_IMPLEMENTED),
            // Some of its settings are commands, which members run.
            (_, "config") if self.is_open() && !is_about_a_pause(method, body) => Answer::text(
                StatusCode::FORBIDDEN,
                "anybody could run commands on all members by this: set restapi.authentication or restapi.verify_client, \
                 or use primacy edit-config",
            ),
            (_, "config") => self.change_dynamic(method == Method::PATCH, body).await,
            (_, _) => Answer::code(StatusCode::NOT_IMPLEMENTED),
        }
    }

    async fn post(&self, segment: &str, body: &Bytes) -> Answer {
        match segment {
            "switchover" => self.switch_over(body).await,
            "reload" => {
                let request = self.board.request_reload();
                let number = if body == NUMBERED { format!(" {request}") } else { String::new() };
                Answer::text(StatusCode::ACCEPTED, format!("reload{number} scheduled"))
            }
            "reinitialize" => reinitialize::post(&self.board, body).await,
            "failsafe" => self.promise(body).await,
            "failover" if failover::names_leader(body) => self.switch_over(body).await,
            "failover" => failover::post(&self.board, &self.directory, &self.settings.name, body).await,
            "restart" => restart::post(&self.restarts, body).await,
            _ => Answer::code(StatusCode::NOT_IMPLEMENTED),
        }
    }

    /// Requests are answered beside the thread that the agent's own client belongs to.
    fn store(&self) -> Result<StoreClient, Answer> {
        let client = self.etcd.reconnect();
        client.map_err(|error| Answer::text(StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
    }

    /// Whether whoever reaches this port may change something.
    fn is_open(&self) -> bool {
        self.settings.rest.authentication.is_none() && self.settings.rest.clients == Clients::Anybody
    }

    /// Whether this request may change something.
    async fn allowed(&self, request: &Parts) -> Result<(), Answer> {
        // Who may ask for a promise shows by what it knows. And names can't be looked up if name servers are gone with the store.
        if request.uri.path() != "/failsafe" {
            self.let_in(request.extensions.get::<Origin>().copied()).await?;
        }
        if self.settings.rest.clients != Clients::Anybody && request.extensions.get::<Proved>().is_none() {
            return Err(Answer::text(StatusCode::FORBIDDEN, "client certificate required"));
        }
        self.authenticated(&request.headers)
    }

    /// Requests that change something need the name and password of the configuration, if it has any.
    fn authenticated(&self, headers: &HeaderMap) -> Result<(), Answer> {
        let Some(expected) = &self.settings.rest.authentication else { return Ok(()) };
        match headers.get(header::AUTHORIZATION) {
            Some(given) if given.as_bytes() == expected.as_bytes() => Ok(()),
            Some(_) => Err(Answer::text(StatusCode::UNAUTHORIZED, "not authenticated")),
            None => Err(Answer::text(StatusCode::UNAUTHORIZED, "no auth header received")),
        }
    }

    fn facts(&self) -> Facts {
        Facts::at(now(), &self.board.lock(), &self.settings)
    }

    /// The check and its document are of the same moment.
    fn health(&self, path: &str, query: &[(String, String)]) -> (StatusCode, Value) {
        let (now, seen) = (now(), self.board.lock().clone());
        let healthy = Facts::at(now, &seen, &self.settings).healthy(path, query);
        (code(healthy), self.status_of(&seen, now))
    }

    fn status(&self) -> Value {
        let seen = self.board.lock().clone();
        self.status_of(&seen, now())
    }

    fn metrics(&self) -> Answer {
        let seen = self.board.lock().clone();
        let answered = self.directory.lock().last_contact;
        let content_type = "text/plain; version=0.0.4; charset=utf-8";
        let body = patroni::metrics(&seen, &self.settings, answered, now());
        Answer { code: StatusCode::OK, content_type, body }
    }

    fn status_of(&self, seen: &StatusSnapshot, now: Time) -> Value {
        // Nothing is kept locked for longer than a copy takes: the thread that keeps the lease may want it.
        let answered = self.directory.lock().last_contact;
        patroni::status(seen, &self.settings, answered, now)
    }

    fn cluster(&self) -> Value {
        let (now, node) = (now(), self.board.lock().node.clone());
        let contents = self.directory.lock().clone();
        let leader = node.as_ref().and_then(|node| patroni::leader(node, &contents, now));
        let end = node.as_ref().and_then(|node| patroni::end(node, now));
        let view = node.as_ref().map(|node| node.view().clone()).unwrap_or_default();
        patroni::cluster(&self.settings.scope, &contents, &view, leader, end)
    }

    /// Whether the loop runs.
    fn liveness(&self) -> StatusCode {
        let (seen, now) = (self.board.lock(), now());
        let leads = seen.node.as_ref().is_some_and(|node: &Node| node.is_primary(now));
        let patience: Span = if leads { self.settings.core.ttl } else { self.settings.core.ttl.times(2) };
        let silent = duration(now.since(seen.handled));
        code(silent < duration(patience))
    }
}

fn code(good: bool) -> StatusCode {
    if good { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

/// The codes with which a body is refused at once as one of each kind that has a meaning.
#[cfg(test)]
pub fn refusals(body: &[u8]) -> impl Iterator<Item = u16> {
    let refusals = [
        switchover::parse(body).err(),
        failover::parse(body).err(),
        reinitialize::parse(body).err(),
        restart::parse(body).err(),
        failsafe::parse(body).err(),
    ];
    refusals.into_iter().flatten().map(|answer| answer.code.as_u16())
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn api(authentication: &str) -> Api {
        let file = format!(
            "scope: x\nname: a\nrestapi: {{listen: '127.0.0.1:8008', {authentication}}}\netcd3: {{host: '127.0.0.1'}}\n\
             postgresql:\n  listen: 127.0.0.1:5432\n  data_dir: /data\n  authentication:\n    \
             superuser: {{username: p, password: p}}\n    replication: {{username: r, password: r}}\n"
        );
        let settings = Settings::parse(&file).expect("a good file");
        let board = StatusHandle::new().0;
        Api {
            restarts: Restarts::begin(board.clone(), std::path::Path::new("/nowhere")),
            board,
            directory: Directory::default(),
            settings: Arc::new(settings),
            source: Source::of(None),
            etcd: StoreClient::unreachable(),
        }
    }

    fn code_for(api: &Api, header: Option<&'static str>) -> Option<StatusCode> {
        let mut headers = HeaderMap::new();
        headers.extend(header.map(|text| (header::AUTHORIZATION, HeaderValue::from_static(text))));
        api.authenticated(&headers).err().map(|answer| answer.code)
    }

    #[tokio::test]
    async fn commands_for_all_members_are_taken_from_somebody_known() {
        let body = Bytes::from_static(b"[]");
        let (open, closed) = (api(""), api("authentication: {username: u, password: p}"));
        assert_eq!(open.change(&Method::PATCH, "config", &body).await.code, StatusCode::FORBIDDEN);
        assert_eq!(closed.change(&Method::PATCH, "config", &body).await.code, StatusCode::BAD_REQUEST);
        let about = |method: Method, body: &'static str| is_about_a_pause(&method, &Bytes::from(body));
        assert!(about(Method::PATCH, r#"{"pause": true}"#), "as a switchover is");
        assert!(!about(Method::PUT, r#"{"pause": true}"#), "it would remove all else");
        assert!(!about(Method::PATCH, r#"{"pause": true, "ttl": 9}"#) && !about(Method::PATCH, "{}"));
    }

    #[test]
    fn a_request_that_changes_something_needs_the_password_if_there_is_one() {
        let (open, closed) = (api(""), api("authentication: {username: u, password: 'p:w'}"));
        assert_eq!(code_for(&open, None), None);
        assert_eq!(code_for(&closed, None), Some(StatusCode::UNAUTHORIZED));
        assert_eq!(code_for(&closed, Some("Basic dTpw")), Some(StatusCode::UNAUTHORIZED));
        assert_eq!(code_for(&closed, Some("Basic dTpwOnc=")), None);
    }
}
