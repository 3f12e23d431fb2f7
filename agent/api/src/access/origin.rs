//! Rejects the changes that a browser sends on behalf of another site.
//!
//! A browser adds cached passwords and client certificates to such requests, and its address may be on the allowlist, so none
//! of the other controls stops them. Clients other than browsers send neither `Origin` nor `Sec-Fetch-Site`, and always pass.

use crate::response::ApiResponse;
use axum::http::{HeaderMap, StatusCode, header};
use primacy_member::settings::Rest;
use std::net::IpAddr;

/// Whether the request has the dashboard's header. A page of another origin can set it only after a CORS preflight.
pub(crate) fn is_from_dashboard(headers: &HeaderMap) -> bool {
    headers.get("x-requested-with").is_some_and(|value| value == "primacy")
}

pub(crate) fn check(rest: &Rest, headers: &HeaderMap) -> Result<(), ApiResponse> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let origin = text("origin");
    let site = text("sec-fetch-site");
    let shared_with = rest.headers.get(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    if origin.is_some_and(|origin| origin != "null" && shared_with.is_some_and(|named| named == origin)) {
        return Ok(());
    }
    let authority = origin.and_then(|origin| Some(origin.split_once("://")?.1));
    let is_same_origin = match (site, origin) {
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        (None, None) => true,
        // Browsers send `Sec-Fetch-Site` only with HTTPS and to localhost. A reverse proxy may have replaced `Host`.
        (None, Some(_)) => {
            let is_host =
                authority.zip(text("host")).is_some_and(|(ours, host)| ours.eq_ignore_ascii_case(host));
            is_host || (is_from_dashboard(headers) && shared_with.is_none())
        }
    };
    if !is_same_origin {
        return Err(ApiResponse::text(
            StatusCode::FORBIDDEN,
            "cross-site request refused; use the dashboard at /ui, or a client other than a browser",
        ));
    }
    // With DNS rebinding, another site has its own name resolve to this host, and becomes the same origin. It cannot
    // present a password or this host's certificate.
    let may_be_rebound = rest.authentication.is_none() && origin.is_some_and(|it| it.starts_with("http://"));
    if may_be_rebound && !authority.is_some_and(|authority| is_own_host(rest, authority)) {
        return Err(ApiResponse::text(
            StatusCode::FORBIDDEN,
            "without restapi.authentication, a browser must use HTTPS, an IP address or the host name in \
             restapi.connect_address",
        ));
    }
    Ok(())
}

/// Whether the host in `authority` is one that the owner of another domain cannot point at this member.
fn is_own_host(rest: &Rest, authority: &str) -> bool {
    let host = authority.split(':').next().unwrap_or_default();
    host.starts_with('[')
        || host.parse::<IpAddr>().is_ok()
        || !host.contains('.')
        || host.eq_ignore_ascii_case(&rest.connect.host)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::test_api;
    use axum::http::{HeaderName, HeaderValue};

    const CLOSED: &str = "authentication: {username: u, password: p}";

    /// `headers` has the form `name=value name=value`.
    fn passes(restapi: &str, headers: &str) -> bool {
        let pairs = headers.split_whitespace().filter_map(|pair| pair.split_once('='));
        let parse = |(name, value): (&str, &str)| -> (HeaderName, HeaderValue) {
            (name.parse().expect("a name"), value.parse().expect("a value"))
        };
        check(&test_api(restapi).settings.get().rest, &pairs.map(parse).collect()).is_ok()
    }

    #[test]
    fn only_other_sites_are_refused() {
        for (headers, expected) in [
            ("host=db1:8008", true),
            ("host=db1:8008 sec-fetch-mode=cors", true),
            ("host=db1:8008 origin=http://DB1:8008", true),
            ("host=[::1]:8008 origin=http://[::1]:8008", true),
            ("host=10.0.0.1:8008 origin=https://db.example sec-fetch-site=same-origin", true),
            ("host=10.0.0.1:8008 origin=http://proxy x-requested-with=primacy", true),
            ("host=db1:8008 origin=http://db1:8080", false),
            ("host=db1:8008 origin=http://other", false),
            ("host=db1:8008 origin=null", false),
            ("origin=null", false),
            ("host=db1:8008 sec-fetch-site=same-site", false),
            (
                "host=db1:8008 origin=http://db1:8008 sec-fetch-site=cross-site x-requested-with=primacy",
                false,
            ),
        ] {
            assert_eq!([passes("", headers), passes(CLOSED, headers)], [expected; 2], "{headers}");
        }
    }

    #[test]
    fn an_unknown_host_name_needs_a_password() {
        let headers = "host=db1.example:8008 origin=http://db1.example:8008";
        assert!(!passes("", headers));
        assert!(passes(CLOSED, headers));
        assert!(passes("connect_address: 'db1.example:8008'", headers));
    }

    #[test]
    fn cors_admits_a_named_origin_but_not_all() {
        let cors = |origin: &str| format!("http_extra_headers: {{Access-Control-Allow-Origin: '{origin}'}}");
        let tool = "host=db1 origin=http://tool x-requested-with=primacy";
        assert!(passes(&cors("http://tool"), tool));
        assert!(!passes(&cors("http://other"), tool));
        assert!(!passes(&cors("*"), tool));
    }
}
