//! The controls that an operator can configure: the allowlist, the client certificate, then the password.

use crate::response::ApiResponse;
use crate::state::Api;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use futures_util::future::join_all;
use primacy_member::host::secret;
use primacy_member::http::server::CLIENT_TIMEOUT;
use primacy_member::http::server::ClientInfo;
use primacy_member::log::rate_limit;
use primacy_member::settings::{Allowlist, Rest};
use primacy_store::records::directory::Directory;
use primacy_store::records::member_key::field;
use primacy_tls::ClientAuth;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Whether the client passes the controls for requests that change something.
pub(crate) async fn is_authorized(api: &Api, request: &Parts) -> bool {
    let client = request.extensions.get::<ClientInfo>().cloned().unwrap_or_default();
    let rest = &api.settings.get().rest;
    if rest.admits_only_members() {
        return is_members_host(api, &client).await;
    }
    check(api, rest, &client, &request.headers, false).await.is_ok()
}

/// Whether the client is on this host or on that of another member.
pub(crate) async fn is_members_host(api: &Api, client: &ClientInfo) -> bool {
    let Some(address) = client.address else { return false };
    let known = api.status.addresses.get();
    if address.is_loopback() || known.own.contains(&address) || known.others.contains(&address) {
        return true;
    }
    let own = api.settings.get().rest.connect.host.clone();
    let hosts = Allowlist { hosts: vec![own], members: true, ..Allowlist::default() };
    is_allowed(&hosts, &api.directory, Some(address)).await
}

pub(crate) async fn check(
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
pub(crate) fn may_be_leader(api: &Api, client: &ClientInfo, headers: &HeaderMap) -> bool {
    let rest = &api.settings.get().rest;
    if rest.authenticates() {
        return true;
    }
    let leader = api.status.node().and_then(|node| Some(node.view().lease.as_ref()?.holder.clone()));
    let contents = api.directory.get();
    let given = headers.get(header::AUTHORIZATION).map(|value| secret::digest(value.as_bytes()));
    if given.is_some() && contents.last_seen.values().any(|it| it.get(field::BEARER_DIGEST).known() == given)
    {
        return true;
    }
    // An agent that has started without etcd knows no digest.
    let lacks_digest = leader
        .and_then(|name| contents.last_seen.get(name.as_str())?.get(field::BEARER_DIGEST).known())
        .is_none();
    lacks_digest && client.address.is_some_and(|address| api.status.addresses.get().others.contains(&address))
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

/// The other members of whose known addresses the allowlist permits none.
pub(crate) async fn denied_members(api: &Api) -> Vec<String> {
    let settings = api.settings.get();
    let mut members = api.directory.get().members.clone();
    members.remove(settings.name.as_str());
    let mut denied = Vec::new();
    for (name, member) in members {
        let mut addresses = member.get(field::SOURCE_ADDRESSES).known().unwrap_or_default();
        if let Some(address) = member.address() {
            addresses.extend(primacy_net::known(&address.host, 0).iter().map(SocketAddr::ip));
        }
        let checks = addresses
            .iter()
            .map(|address| is_allowed(&settings.rest.allowlist, &api.directory, Some(*address)));
        if !addresses.is_empty() && !join_all(checks).await.contains(&true) {
            denied.push(name);
        }
    }
    denied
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
        match primacy_net::resolve_for_access(&host).await {
            Ok(resolved) => resolved.iter().any(|it| it.to_canonical() == address),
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
    use crate::state::test_api;
    use axum::http::HeaderValue;
    use primacy_store::records::directory::Member;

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
        let key = crate::patroni::member(
            &api.status.overview(),
            &api.settings.get(),
            primacy_member::host::clock::now(),
        );
        api.directory.update(|contents| drop(contents.last_seen.insert("b".into(), key)));
        assert!(is_exempt("127.0.0.8", bearer) && !is_exempt("127.0.0.8", "Bearer 0"));
    }
}
