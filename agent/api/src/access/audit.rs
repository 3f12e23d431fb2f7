//! Logs each request that changes something, with its client and its status.

use super::{Identified, first_segment, is_mutating};
use crate::state::Api;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, header};
use axum::middleware::Next;
use axum::response::Response;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use primacy_core::{Span, Time};
use primacy_member::host::clock::now;
use primacy_member::http::server::ClientInfo;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

const PATH_CHARS_MAX: usize = 200;

/// The period of the two limits below.
const PERIOD: Span = Span::secs(60);

/// How many unsuccessful requests of unidentified clients are logged per period.
const REFUSALS_MAX: u32 = 100;

/// How many combinations of client and status are logged per period for `POST /failsafe`.
const FAILSAFE_SOURCES_MAX: usize = 32;

static LIMITS: Mutex<Limits> = Mutex::new(Limits::new());

/// Middleware that logs a mutating request when it ends. It must wrap the authorization, to see refusals.
pub(crate) async fn record(State(api): State<Api>, mut request: Request, next: Next) -> Response {
    if !is_mutating(request.method()) {
        return next.run(request).await;
    }
    let mut entry = Entry {
        client: request.extensions().get::<ClientInfo>().cloned().unwrap_or_default(),
        user: known_user(request.headers(), api.settings.get().rest.authentication.as_deref()),
        method: request.method().clone(),
        // The query is left out, because it may hold a secret.
        path: request.uri().path().chars().take(PATH_CHARS_MAX).collect(),
        status: None,
        identified: Identified::default(),
    };
    request.extensions_mut().insert(entry.identified.clone());
    let response = next.run(request).await;
    entry.finish(response.status().as_u16());
    response
}

/// The user name in the request, if it is the configured one. Any other may be a password typed in the wrong place.
fn known_user(headers: &HeaderMap, configured: Option<&str>) -> Option<String> {
    let user = |authorization: &str| {
        let decoded = BASE64_STANDARD.decode(authorization.strip_prefix("Basic ")?).ok()?;
        Some(String::from_utf8(decoded).ok()?.split_once(':')?.0.to_owned())
    };
    let given = user(headers.get(header::AUTHORIZATION)?.to_str().ok()?)?;
    (given == user(configured?)?).then_some(given)
}

/// A request in progress. It is logged when dropped, so a client cannot hide by disconnecting before the response.
struct Entry {
    client: ClientInfo,
    user: Option<String>,
    method: Method,
    path: String,
    status: Option<u16>,
    identified: Identified,
}

impl Entry {
    fn finish(&mut self, status: u16) {
        self.status = Some(status);
    }

    fn is_failsafe(&self) -> bool {
        self.method == Method::POST && first_segment(&self.path) == "failsafe"
    }

    fn is_refused(&self) -> bool {
        matches!(self.status, Some(401 | 403))
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let Some(omitted) = LIMITS.lock().unwrap_or_else(PoisonError::into_inner).admit(now(), self) else {
            return;
        };
        // Text from the client goes only into fields, which the log quotes and escapes.
        let client = self.client.address.map(tracing::field::display);
        let user = self.user.as_deref();
        let certificate = self.client.subject.as_deref();
        let method = self.method.as_str();
        let path = self.path.as_str();
        let status = self.status;
        let omitted = (omitted > 0).then_some(omitted);
        if self.is_refused() {
            tracing::warn!(
                client,
                user,
                certificate,
                method,
                path,
                status,
                omitted,
                "refused a REST request"
            );
        } else if status.is_some() {
            tracing::info!(
                client,
                user,
                certificate,
                method,
                path,
                status,
                omitted,
                "handled a REST request"
            );
        } else {
            let message = "a REST client disconnected before the response; its request may have taken effect";
            tracing::info!(client, user, certificate, method, path, omitted, "{message}");
        }
    }
}

/// Bounds the lines for requests that come in masses.
struct Limits {
    period_end: Time,
    refusals: u32,
    /// The refused requests that were not logged since the last one that was.
    omitted: u64,
    failsafe_sources: BTreeSet<(Option<IpAddr>, Option<u16>)>,
}

impl Limits {
    const fn new() -> Limits {
        Limits { period_end: Time(0), refusals: 0, omitted: 0, failsafe_sources: BTreeSet::new() }
    }

    /// Returns `None` if `entry` is not to be logged, and otherwise the number of omitted refusals to report with it.
    fn admit(&mut self, now: Time, entry: &Entry) -> Option<u64> {
        if now >= self.period_end {
            *self = Limits { period_end: now + PERIOD, omitted: self.omitted, ..Limits::new() };
        }
        if entry.is_failsafe() {
            let has_room = self.failsafe_sources.len() < FAILSAFE_SOURCES_MAX;
            return (has_room && self.failsafe_sources.insert((entry.client.address, entry.status)))
                .then_some(0);
        }
        if entry.identified.0.get().is_some() || matches!(entry.status, Some(200..300)) {
            return Some(0);
        }
        if self.refusals == REFUSALS_MAX {
            self.omitted += 1;
            return None;
        }
        self.refusals += 1;
        Some(std::mem::take(&mut self.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn post(path: &str, status: u16) -> Entry {
        let client = ClientInfo::default();
        let path = path.to_owned();
        Entry {
            client,
            user: None,
            method: Method::POST,
            path,
            status: Some(status),
            identified: Identified::default(),
        }
    }

    #[test]
    fn failsafe_requests_and_refusals_are_limited_but_changes_are_not() {
        let mut limits = Limits::new();
        let start = Time(1);
        let mut logged =
            |now, entry: Entry| (0..150).filter_map(|_| limits.admit(now, &entry)).collect::<Vec<_>>();
        assert_eq!(logged(start, post("/failsafe", 200)).len(), 1);
        assert_eq!(logged(start, post("/failsafe/", 401)).len(), 1);
        assert_eq!(logged(start, post("/restart", 401)).len(), 100);
        assert_eq!(logged(start, post("/restart", 200)).len(), 150);
        assert_eq!(logged(start + PERIOD, post("/failsafe", 200)).len(), 1);
        assert_eq!(logged(start + PERIOD, post("/restart", 403))[..2], [50, 0]);
    }

    #[test]
    fn every_failure_of_an_unidentified_client_is_limited() {
        for status in [Some(400), Some(408), Some(413), Some(503), None] {
            let mut limits = Limits::new();
            let mut entry = post("/join", 0);
            entry.status = status;
            assert_eq!((0..150).filter_map(|_| limits.admit(Time(1), &entry)).count(), 100, "{status:?}");
            entry.identified.0.get_or_init(|| ());
            assert_eq!(limits.admit(Time(1), &entry), Some(0));
        }
    }

    #[test]
    fn only_the_configured_user_name_is_logged() {
        let basic = |login: &str| format!("Basic {}", BASE64_STANDARD.encode(login));
        let user = |login: &str| {
            let headers =
                HeaderMap::from_iter([(header::AUTHORIZATION, basic(login).parse().expect("a value"))]);
            known_user(&headers, Some(&basic("admin:secret")))
        };
        assert_eq!(user("admin:wrong").as_deref(), Some("admin"));
        assert_eq!(user("secret:admin"), None);
    }
}
