//! The `consul` section.

use super::address::parse_port;
use super::errors::Errors;
use super::etcd::endpoint;
use super::keys::{self, OneOrMany};
use super::store::{Consul, ConsulService, StoreKind, StoreSettings};
use super::time::parse_duration;
use primacy_tls::{Client, Files, Secret, ServerVerification};
use std::time::Duration;

const DEFAULT_PORT: u16 = 8500;

pub(super) fn config(given: keys::Consul, errors: &mut Errors) -> StoreSettings {
    let (endpoint, is_encrypted) = address(&given, errors);
    let service = given.register_service().then(|| service(&given, errors));
    // As in Patroni, a CA certificate enables verification.
    let verifies = given.verify() || given.cacert.is_some();
    let check = if verifies { ServerVerification::Names } else { ServerVerification::Nothing };
    let files = Files {
        trusted: text(given.cacert).map(Into::into),
        certificate: text(given.cert).map(Into::into),
        key: text(given.key).map(Into::into),
        password: None,
    };
    let tls_files = is_encrypted.then_some(files);
    let tls = tls_files.clone().map(|files| Client::new(files, check, "http/1.1"));
    let tls = tls.and_then(|tls| tls.map_err(|error| errors.push(format!("consul: TLS: {error}"))).ok());
    let token = text(given.token);
    if token.as_ref().is_some_and(|token| !token.chars().all(|c| c.is_ascii_graphic())) {
        errors.push("consul.token: expected the secret ID of an ACL token, without spaces");
    }
    let consul = Consul { token: token.map(Secret), datacenter: text(given.dc), service };
    let kind = StoreKind::Consul(consul);
    StoreSettings { kind, endpoints: vec![endpoint], tls, tls_files, ..StoreSettings::default() }
}

fn text(given: Option<String>) -> Option<String> {
    given.map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
}

fn list(given: Option<OneOrMany>) -> Vec<String> {
    given.into_iter().flat_map(OneOrMany::list).filter(|text| !text.is_empty()).collect()
}

/// The agent's `host:port`, and whether it uses TLS. As in Patroni, `url` overrides the other keys, and `port` the port in `host`.
fn address(given: &keys::Consul, errors: &mut Errors) -> (String, bool) {
    if let Some(url) = text(given.url.clone()) {
        // Patroni ignores a path. A password may contain a slash, and must not be mistaken for a port and quoted in the error.
        let end =
            url.match_indices('/').nth(2).filter(|_| !url.contains('@')).map_or(url.len(), |(at, _)| at);
        return (endpoint("consul.url", &url[..end], DEFAULT_PORT, errors), url.starts_with("https://"));
    }
    if !["http", "https"].contains(&given.scheme()) {
        errors.push(format!("consul.scheme: expected http or https, found {:?}", given.scheme()));
    }
    let host = text(given.host.clone()).unwrap_or_else(|| "127.0.0.1".to_owned());
    let mut address = endpoint("consul.host", &host, DEFAULT_PORT, errors);
    if let Some(port) = text(given.port.clone()) {
        match (parse_port(&port), address.rsplit_once(':')) {
            (Some(port), Some((host, _))) => address = format!("{host}:{port}"),
            (Some(_), None) => {}
            (None, _) => errors.push(format!("consul.port: expected a port number, found {port:?}")),
        }
    }
    (address, given.scheme() == "https" || host.starts_with("https://"))
}

fn service(given: &keys::Consul, errors: &mut Errors) -> ConsulService {
    let interval = given.service_check_interval();
    let as_in_consul = || Duration::try_from(interval.parse::<jiff::SignedDuration>().ok()?).ok();
    let check_interval =
        parse_duration(interval).or_else(as_in_consul).filter(|interval| interval.as_millis() > 0);
    if check_interval.is_none() {
        errors.push(format!("consul.service_check_interval: expected a duration such as 5s, 500ms or 1m30s, found {interval:?}"));
    }
    ConsulService {
        tags: list(given.service_tags.clone()),
        check_interval: check_interval.unwrap_or_default(),
        check_server_name: text(given.service_check_tls_server_name.clone()),
    }
}
