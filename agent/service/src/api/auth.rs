//! Access control for requests that change something or describe the host: the browser's origin, the allowlist, the client
//! certificate, then the password.

use super::origin;
use super::request::{CLIENT_TIMEOUT, ClientInfo, RequiredBody};
use super::response::ApiResponse;
use super::state::Api;
use crate::config::{Allowlist, Rest};
use crate::host::secret::{self, BEARER_DIGEST_FIELD};
use crate::store::directory::Directory;
use crate::store::permits::{self, Permit};
use crate::telemetry::rate_limit;
use axum::body::Bytes;
use axum::extract::{FromRequest as _, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use primacy_tls::ClientAuth;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Limits the connections to the store that unauthenticated requests can open.
static PERMIT_CHECKS: Semaphore = Semaphore::const_new(2);

/// An extension of a request, which is set once its client has passed a control that not every client passes.
#[derive(Clone, Default)]
pub(super) struct Identified(pub(super) Arc<OnceLock<()>>);

/// An extension of a request whose client has shown a password or a certificate.
#[derive(Clone, Copy)]
struct Authenticated;

pub(super) fn is_mutating(method: &Method) -> bool {
    [Method::POST, Method::PATCH, Method::PUT, Method::DELETE].contains(method)
}

/// The part of a path that selects the resource.
pub(super) fn first_segment(path: &str) -> &str {
    path.split('/').nth(1).unwrap_or_default()
}

/// Middleware that rejects such a request from an unauthorized client before its body is read.
pub(super) async fn authorize(
    State(api): State<Api>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiResponse> {
    if is_mutating(request.method()) {
        origin::check(&api.settings.get().rest, request.headers())?;
    }
    let describes_host = matches!(first_segment(request.uri().path()), "diagnostics" | "warming");
    if (is_mutating(request.method()) || describes_host) && !is_signed(&request) {
        let client = request.extensions().get::<ClientInfo>().cloned().unwrap_or_default();
        let is_exempt =
            request.uri().path() == "/failsafe" && may_be_leader(&api, &client, request.headers());
        // A reload must not change the settings between the check and the conclusion from it.
        let settings = api.settings.get();
        if let Err(refusal) = check(&api, &settings.rest, &client, request.headers(), is_exempt).await {
            let mut response = refusal.into_response();
            // A challenge would make the browser show its own password prompt, and cache the answer.
            if origin::is_from_dashboard(request.headers()) {
                response.headers_mut().remove(header::WWW_AUTHENTICATE);
            }
            return Ok(response);
        }
        if let Some(Identified(mark)) = request.extensions().get().filter(|_| !settings.rest.is_open()) {
            mark.get_or_init(|| ());
        }
        if settings.rest.authenticates() {
            request.extensions_mut().insert(Authenticated);
        }
    }
    Ok(next.run(request).await)
}

/// Whether the client passes the controls for requests that change something.
pub(super) async fn is_authorized(api: &Api, request: &Parts) -> bool {
    let client = request.extensions.get::<ClientInfo>().cloned().unwrap_or_default();
    check(api, &api.settings.get().rest, &client, &request.headers, false).await.is_ok()
}

/// The body of a request to `path` that gives full control. If the API has no authentication, the request needs a [`Permit`]; otherwise
/// [`authorize`] has checked its credentials.
pub(super) async fn trusted_body(api: &Api, path: &str, request: Request) -> Result<Bytes, ApiResponse> {
    let is_authenticated = request.extensions().get::<Authenticated>().is_some();
    let authorization = request.headers().get(header::AUTHORIZATION).cloned();
    let RequiredBody(body) = RequiredBody::from_request(request, &()).await?;
    if is_authenticated {
        return Ok(body);
    }
    let authorization = authorization.as_ref().and_then(|value| value.to_str().ok()).unwrap_or_default();
    let Some(permit) = Permit::presented(authorization, path, &body) else {
        return Err(ApiResponse::text(
            StatusCode::FORBIDDEN,
            format!(
                "{}: without restapi.authentication or restapi.verify_client, this request is accepted only from a primacy command \
             or agent that can write to the store; if you have used one, upgrade it",
                permits::REQUIRED
            ),
        ));
    };
    let _turn = PERMIT_CHECKS.acquire().await;
    match permit.redeem(&api.connect_to_store()?).await {
        Ok(true) => Ok(body),
        Ok(false) => Err(ApiResponse::text(
            StatusCode::FORBIDDEN,
            "the request's permit is not in this member's store; check that both use the same store, namespace and scope, and repeat \
             the command",
        )),
        Err(error) => Err(ApiResponse::unavailable(format!(
            "it cannot check the request's permit in the store: {error}"
        ))),
    }
}

async fn check(
    api: &Api,
    rest: &Rest,
    client: &ClientInfo,
    headers: &HeaderMap,
    skips_allowlist: bool,
) -> Result<(), ApiResponse> {
    if !skips_allowlist && !is_allowed(&rest.allowlist, &api.directory, client.address).await {
        return Err(ApiResponse::text(StatusCode::FORBIDDEN, "Access is denied"));
    }
    if rest.clients != ClientAuth::Anybody && !client.has_certificate {
        return Err(ApiResponse::text(StatusCode::FORBIDDEN, "client certificate required"));
    }
    check_password(rest, headers)
}

/// Whether a failsafe request is exempt from the allowlist, which need not name the members, and may need DNS, which can fail
/// together with etcd. The request's nonce is no secret: that of an adopted cluster follows from its public history.
fn may_be_leader(api: &Api, client: &ClientInfo, headers: &HeaderMap) -> bool {
    let rest = &api.settings.get().rest;
    if rest.authenticates() {
        return true;
    }
    let leader = api.status.node().and_then(|node| Some(node.view().reign.as_ref()?.holder.clone()));
    let contents = api.directory.get();
    let given = headers.get(header::AUTHORIZATION).map(|value| secret::digest(value.as_bytes()));
    if given.is_some()
        && contents.last_seen.values().any(|it| it.text(BEARER_DIGEST_FIELD) == given.as_deref())
    {
        return true;
    }
    // An earlier release publishes no digest, and an agent that has started without etcd knows none.
    let lacks_digest =
        leader.and_then(|name| contents.last_seen.get(name.as_str())?.text(BEARER_DIGEST_FIELD)).is_none();
    lacks_digest && client.address.is_some_and(|address| api.status.addresses.get().others.contains(&address))
}

/// The handlers of these requests check a signature from the CA's key instead. A joining host has no other credential yet.
fn is_signed(request: &Request) -> bool {
    request.method() == Method::POST && ["/join", "/rotation"].contains(&request.uri().path())
}

fn check_password(rest: &Rest, headers: &HeaderMap) -> Result<(), ApiResponse> {
    let Some(expected) = &rest.authentication else { return Ok(()) };
    let is_valid = |given: &[u8]| {
        rest.alternative.iter().chain([expected]).any(|it| secret::are_equal(given, it.as_bytes()))
    };
    match headers.get(header::AUTHORIZATION) {
        Some(given) if is_valid(given.as_bytes()) => Ok(()),
        Some(_) => Err(ApiResponse::text(StatusCode::UNAUTHORIZED, "not authenticated")),
        None => Err(ApiResponse::text(StatusCode::UNAUTHORIZED, "no auth header received")),
    }
}

/// Whether the allowlist permits `address`. An empty list permits every client.
async fn is_allowed(allowlist: &Allowlist, directory: &Directory, address: Option<IpAddr>) -> bool {
    if *allowlist == Allowlist::default() {
        return true;
    }
    let Some(address) = address else { return false };
    if allowlist.networks.iter().any(|network| network.contains(&address)) {
        return true;
    }
    let mut hosts: BTreeSet<String> = allowlist.hosts.iter().cloned().collect();
    if allowlist.members {
        hosts.extend(directory.get().members.values().filter_map(|it| Some(it.api_endpoint()?.address.host)));
    }
    timeout(CLIENT_TIMEOUT, any_resolves_to(hosts, address)).await.unwrap_or(false)
}

/// Whether one of `hosts` has `address`. The lookups run in parallel, so a slow one does not delay a match.
async fn any_resolves_to(hosts: BTreeSet<String>, address: IpAddr) -> bool {
    let matches = |host: String| async move {
        match primacy_net::resolve(&host, 0).await {
            Ok(_) if primacy_net::is_withdrawn(&host) => false,
            Ok(resolved) => resolved.iter().any(|socket| socket.ip().to_canonical() == address),
            Err(error) => {
                if rate_limit::is_due("allowlist") {
                    tracing::warn!(%host, %error, "could not resolve a host of restapi.allowlist; its requests are denied");
                }
                false
            }
        }
    };
    let mut lookups: JoinSet<bool> = hosts.into_iter().map(matches).collect();
    while let Some(matched) = lookups.join_next().await {
        if matched.unwrap_or(false) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::state::test_api;
    use crate::store::directory::Member;
    use axum::http::HeaderValue;

    #[tokio::test]
    async fn allowlist_permits_networks_hosts_and_members() {
        let allows = async |keys: &str, from: &str| {
            let api = test_api(keys);
            let member = Member { api_url: "http://127.0.0.7:8008/patroni".into(), ..Member::default() };
            api.directory.update(|contents| drop(contents.members.insert("b".into(), member)));
            is_allowed(&api.settings.get().rest.allowlist, &api.directory, from.parse().ok()).await
        };
        assert!(allows("", "9.9.9.9").await, "there is no list");
        assert!(allows("allowlist: [10.0.0.0/8, localhost]", "10.3.2.1").await);
        assert!(allows("allowlist: [10.0.0.0/8, localhost]", "127.0.0.1").await, "by host name");
        assert!(!allows("allowlist: [10.0.0.0/8, localhost]", "9.9.9.9").await);
        assert!(!allows("allowlist: 10.0.0.0/8", "127.0.0.7").await);
        assert!(allows("allowlist: 10.0.0.0/8, allowlist_include_members: true", "127.0.0.7").await);
        assert!(!allows("allowlist_include_members: true", "9.9.9.9").await, "only members");
        assert!(!allows("allowlist: 10.0.0.0/8", "unknown").await);
    }

    #[test]
    fn password_is_required_if_configured() {
        let rejection = |keys: &str, given: Option<&'static str>| {
            let headers =
                given.into_iter().map(|text| (header::AUTHORIZATION, HeaderValue::from_static(text)));
            check_password(&test_api(keys).settings.get().rest, &headers.collect())
                .err()
                .map(|response| response.code)
        };
        let closed = "authentication: {username: u, password: 'p:w'}";
        assert_eq!(rejection("", None), None);
        assert_eq!(rejection(closed, None), Some(StatusCode::UNAUTHORIZED));
        assert_eq!(rejection(closed, Some("Basic dTpw")), Some(StatusCode::UNAUTHORIZED));
        assert_eq!(rejection(closed, Some("Basic dTpwOnc=")), None);
    }

    #[test]
    fn failsafe_request_needs_a_published_secret_or_the_address_of_a_member() {
        let api = test_api("allowlist: 10.0.0.0/8");
        let bearer = api.settings.get().rest.bearer().expect("a secret");
        let is_exempt = |from: &str, given: &'static str| {
            let headers = HeaderMap::from_iter([(header::AUTHORIZATION, HeaderValue::from_static(given))]);
            may_be_leader(&api, &ClientInfo { address: from.parse().ok(), ..ClientInfo::default() }, &headers)
        };
        api.status.addresses.writer().update(|known| known.others.insert([127, 0, 0, 7].into()));
        assert!(is_exempt("127.0.0.7", "") && !is_exempt("127.0.0.8", bearer));
        let key =
            crate::patroni::member(&api.status.overview(), &api.settings.get(), crate::host::clock::now());
        api.directory.update(|contents| drop(contents.last_seen.insert("b".into(), key)));
        assert!(is_exempt("127.0.0.8", bearer) && !is_exempt("127.0.0.8", "Bearer 0"));
    }
}
