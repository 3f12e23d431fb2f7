//! The `zookeeper` section.

use super::errors::Errors;
use super::etcd::endpoint;
use super::keys::{self, OneOrMany};
use super::store::{Permission, StoreKind, StoreSettings, ZooKeeper};
use primacy_tls::{Client, Files, Secret, ServerVerification};
use serde::Deserialize as _;
use serde_json::Value;

const DEFAULT_PORT: u16 = 2181;

pub(super) fn config(given: keys::ZooKeeper, errors: &mut Errors) -> StoreSettings {
    let hosts = given.hosts.clone().map(OneOrMany::list).unwrap_or_default().join(",");
    // As in a connect string, a path may follow the last host.
    let (hosts, chroot) = hosts.split_at(hosts.find('/').unwrap_or(hosts.len()));
    if hosts.is_empty() || hosts.ends_with(':') || chroot.contains(',') {
        errors.push("zookeeper.hosts: list the servers as host:port; a path may follow only the last one");
    }
    let hosts = hosts.split(',').filter(|host| !host.is_empty() && !host.ends_with(':'));
    let endpoints = hosts.map(|host| endpoint("zookeeper.hosts", host, DEFAULT_PORT, errors)).collect();
    let is_encrypted = given.use_ssl();
    let verifies_names = given.verify();
    let some = |text: Option<String>| text.filter(|text| !text.is_empty());
    let tls_files = is_encrypted.then(|| Files {
        trusted: some(given.cacert).map(Into::into),
        certificate: some(given.cert).map(Into::into),
        key: some(given.key).map(Into::into),
        password: some(given.key_password).map(Secret),
    });
    let check = if verifies_names { ServerVerification::Names } else { ServerVerification::Authority };
    let tls = tls_files.clone().and_then(|files| {
        let describe = |error| format!("zookeeper: TLS: {error}").replace("keyfile_password", "key_password");
        Client::new(files, check, "zookeeper").map_err(|error| errors.push(describe(error))).ok()
    });
    if given.auth_data.contains_key("sasl") {
        errors.push("zookeeper.auth_data: SASL is not supported; use digest or a client certificate");
    }
    let credentials = given.auth_data.into_iter().filter_map(|(scheme, text)| Some((scheme, Secret(text?))));
    let acl = acl(&given.set_acls).unwrap_or_else(|| {
        errors.push(
            "zookeeper.set_acls: expected a mapping of principals to lists of READ, WRITE, CREATE, DELETE, ADMIN or ALL",
        );
        Vec::new()
    });
    let chroot = chroot.trim_end_matches('/').to_owned();
    let kind =
        StoreKind::ZooKeeper(ZooKeeper { chroot, verifies_names, credentials: credentials.collect(), acl });
    StoreSettings { kind, endpoints, tls, tls_files, ..StoreSettings::default() }
}

/// A principal is `SCHEME:ID`, or the subject of a certificate.
fn acl(given: &Value) -> Option<Vec<(String, String, Vec<Permission>)>> {
    if given.is_null() {
        return Some(Vec::new());
    }
    let permission = |name: &Value| Permission::deserialize(Value::from(name.as_str()?.to_uppercase())).ok();
    let entry = |(principal, names): (&String, &Value)| {
        let (scheme, id) = principal.split_once(':').unwrap_or(("x509", principal));
        let permissions = names.as_array()?.iter().map(permission).collect::<Option<_>>()?;
        Some((scheme.to_owned(), id.to_owned(), permissions))
    };
    given.as_object()?.iter().map(entry).collect()
}
