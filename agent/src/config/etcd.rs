//! The way to etcd: its members, and how the agent proves who it is.

use super::{Wrong, raw};
use crate::store::v2::Keyspace;
use primacy_etcd::{Config, User};
use primacy_tls::{Check, Client, Files};

/// Reads the section that names members. Patroni has two, by the version of the interface; here they mean the same.
pub(super) fn config(etcd3: raw::Etcd, etcd: raw::Etcd, wrong: &mut Wrong) -> (Config, Option<Keyspace>) {
    let (section, given) = match etcd3.hosts().is_empty() && !etcd.hosts().is_empty() {
        true => ("etcd", etcd),
        false => ("etcd3", etcd3),
    };
    let hosts = given.hosts();
    if hosts.is_empty() {
        wrong.push("etcd3.hosts: missing; name at least one member of etcd as host:port");
    }
    let https = |host: &String| host.trim().starts_with("https://");
    let encrypted = match given.protocol.as_deref() {
        Some("https") => true,
        Some("http") | None => hosts.iter().any(https),
        Some(other) => {
            wrong.push(format!("{section}.protocol: expected http or https, found {other:?}"));
            false
        }
    };
    // Without a scheme an address goes by the others.
    if encrypted && hosts.iter().any(|host| host.contains("http://")) {
        wrong.push(format!(
            "{section}.hosts: some of them are with TLS and some without; etcd is used one way"
        ));
    }
    let endpoints: Vec<_> = hosts
        .iter()
        .map(|text| wrong.endpoint(&format!("{section}.hosts"), text.trim().trim_start_matches("https://")))
        .collect();
    let some = |text: Option<String>| text.filter(|text| !text.is_empty());
    let user = match (some(given.username), some(given.password)) {
        (Some(name), Some(password)) => Some(User { name, password }),
        (None, None) => None,
        (_, _) => {
            wrong.push(format!("{section}.username: needs a password, and the password needs it"));
            None
        }
    };
    let files = Files {
        trusted: some(given.cacert).map(Into::into),
        certificate: some(given.cert).map(Into::into),
        key: some(given.key).map(Into::into),
        password: None,
    };
    let v2 = (section == "etcd").then(|| Keyspace {
        endpoints: endpoints.clone(),
        // An error in the files is reported below.
        tls: encrypted.then(|| Client::new(files.clone(), Check::Names, "http/1.1")).and_then(Result::ok),
        user: user.clone(),
    });
    let tls = encrypted.then(|| Client::new(files, Check::Names, "h2"));
    let tls = tls.and_then(|tls| tls.map_err(|error| wrong.push(format!("{section}: TLS: {error}"))).ok());
    let others = (given.proxy.is_none() && given.use_proxies != Some(true)).then(Vec::new);
    (Config { others, tls, user, ..Config::new(endpoints) }, v2)
}
