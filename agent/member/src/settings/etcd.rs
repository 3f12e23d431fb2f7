//! The `etcd3` and `etcd` sections: the store's endpoints and credentials.

use super::address::{Endpoint, parse_address};
use super::errors::Errors;
use super::keys;
use super::lenient::Notes;
use super::managed_etcd::ManagedEtcd;
use super::store::{Srv, StoreKind, StoreSettings, StoreUser};
use primacy_tls::{Client, Files, Secret, ServerVerification};

/// Reads `etcd3`, or `etcd` if only that section has hosts. The agent uses API v3 in both cases.
pub(super) fn config(
    etcd3: keys::Etcd,
    etcd: keys::Etcd,
    managed: Option<ManagedEtcd>,
    errors: &mut Errors,
    notes: &mut Notes,
) -> StoreSettings {
    let rank = |section: &keys::Etcd| (!section.hosts().is_empty(), section.srv.is_string());
    let (section, given) = match etcd3.hosts().is_empty() && rank(&etcd) > rank(&etcd3) {
        true => ("etcd", etcd),
        false => ("etcd3", etcd3),
    };
    let hosts = given.hosts();
    let records = srv_records(section, &given, managed.is_some(), notes);
    if hosts.is_empty() && records.is_none() {
        errors.push("etcd3.hosts: missing; list at least one etcd member as host:port, or configure consul or zookeeper");
    }
    let https = |host: &String| host.trim().starts_with("https://");
    let discover_members = given.proxy.is_none() && !given.use_proxies();
    let encrypted = match given.protocol() {
        "https" => true,
        "http" => hosts.iter().any(https),
        other => {
            errors.push(format!("{section}.protocol: expected http or https, found {other:?}"));
            false
        }
    };
    // TLS applies to all hosts or to none. A host without a scheme follows the others, but an explicit
    // `http://` conflicts with TLS.
    if encrypted && hosts.iter().any(|host| host.contains("http://")) {
        errors.push(format!("{section}.hosts: mixes http and https; use the same scheme for all hosts"));
    }
    let endpoints =
        hosts.iter().map(|host| endpoint(&format!("{section}.hosts"), host, 2379, errors)).collect();
    let some = |text: Option<String>| text.filter(|text| !text.is_empty());
    let user = match (some(given.username), some(given.password)) {
        (Some(name), Some(password)) => Some(StoreUser { name, password: Secret(password) }),
        (None, None) => None,
        (_, _) => {
            errors.push(format!("{section}: username and password must be set together"));
            None
        }
    };
    let files = Files {
        trusted: some(given.cacert).map(Into::into),
        certificate: some(given.cert).map(Into::into),
        key: some(given.key).map(Into::into),
        password: None,
    };
    // DNS is not authenticated, so it must not turn off TLS that the configuration asks for.
    let has_files = files.trusted.is_some() || files.certificate.is_some();
    let encrypted = encrypted || hosts.is_empty() && has_files;
    let srv_tls = (encrypted || !hosts.is_empty()).then_some(encrypted);
    let srv = records.map(|(domain, suffix)| Srv { domain, suffix, tls: srv_tls, files: files.clone() });
    let patroni_uses_v2 = section == "etcd";
    // Errors for `v2_tls` are ignored: `tls` below loads the same certificate files and reports them.
    let v2_tls = (encrypted && patroni_uses_v2)
        .then(|| Client::new(files.clone(), ServerVerification::Names, "http/1.1"));
    let tls_files = encrypted.then(|| files.clone());
    let tls = encrypted.then(|| Client::new(files, ServerVerification::Names, "h2"));
    let tls = tls.and_then(|tls| tls.map_err(|error| errors.push(format!("{section}: TLS: {error}"))).ok());
    StoreSettings {
        kind: StoreKind::Etcd,
        endpoints,
        discover_members,
        tls,
        user,
        patroni_uses_v2,
        v2_tls: v2_tls.and_then(Result::ok),
        tls_files,
        managed,
        srv,
    }
}

/// The domain and the suffix of the SRV records. As in Patroni, a proxy is the only endpoint.
fn srv_records(
    section: &str,
    given: &keys::Etcd,
    is_managed: bool,
    notes: &mut Notes,
) -> Option<(String, Option<String>)> {
    let name = |value| {
        let is_label = |label: &str| {
            (1..=63).contains(&label.len())
                && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        };
        super::lenient::text(value)
            .filter(|text| text.strip_suffix('.').unwrap_or(text).split('.').all(is_label))
    };
    let domain = notes.read(&format!("{section}.srv"), &given.srv, "a DNS domain", name)?;
    if is_managed || given.proxy.is_some() {
        notes.ignored.push(format!("{section}.srv"));
        return None;
    }
    let suffix = notes.read(&format!("{section}.srv_suffix"), &given.srv_suffix, "a DNS label", name);
    // Without the intended suffix, the records could be those of another etcd cluster.
    (suffix.is_some() || given.srv_suffix.is_null() || given.srv_suffix == "").then_some((domain, suffix))
}

/// Normalizes a host to `host:port`. Credentials and paths are rejected.
pub(super) fn endpoint(key: &str, host: &str, default_port: u16, errors: &mut Errors) -> String {
    let text = host.trim().trim_start_matches("https://");
    let endpoint = parse_address(text, default_port).map(|address| address.to_string()).unwrap_or_default();
    if !endpoint.parse::<Endpoint>().is_ok_and(|parsed| parsed.to_string() == endpoint) {
        // Do not quote a host that contains `@` in the message: the part before it may be a password.
        let found =
            if text.contains('@') { "a URL with credentials".to_owned() } else { format!("{text:?}") };
        errors.push(format!("{key}: expected host:port, found {found}"));
    }
    endpoint
}
