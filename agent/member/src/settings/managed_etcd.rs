//! The `primacy.etcd` section: an etcd member that the agent runs on this host. Also `primacy.witness`.

use super::address::{Address, parse_address};
use super::errors::Errors;
use super::keys;
use super::postgres::Postgres;
use super::rest::Rest;
use super::time::{DURATION_SYNTAX, parse_duration};
use serde_json::Value;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

/// Below this size, the pages that an empty database reserves would be a large part of the quota.
const QUOTA_BYTES_MIN: u64 = 1 << 20;

/// The settings of the etcd member on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagedEtcd {
    /// The directory for etcd's data, log and snapshots.
    pub data_dir: PathBuf,
    /// The address that clients connect to.
    pub client: Address,
    /// The address that other etcd members connect to.
    pub peer: Address,
    /// The IP address on which etcd listens.
    pub listen: IpAddr,
    /// The program: a path, or a name to search for.
    pub bin: PathBuf,
    /// The database size at which etcd rejects writes.
    pub quota_bytes: u64,
    /// How long old revisions are kept before they are compacted.
    pub history: Duration,
    /// The time between automatic snapshots; `None` if they are off.
    pub snapshot_interval: Option<Duration>,
    /// The number of automatic snapshots to keep.
    pub snapshot_keep: usize,
}

/// Reads the section. `default_host` is the host of `restapi.connect_address`.
fn config(given: keys::ManagedEtcd, default_host: &str, errors: &mut Errors) -> ManagedEtcd {
    let data_dir = errors.required("primacy.etcd.data_dir", given.data_dir.clone());
    let defaults = keys::ManagedEtcd::default();
    let host = given.address.as_ref().map_or_else(|| default_host.to_owned(), |text| host(text, errors));
    let client_port = port("client_port", given.client_port(), defaults.client_port(), errors);
    let peer_port = port("peer_port", given.peer_port(), defaults.peer_port(), errors);
    if client_port == peer_port {
        errors.push("primacy.etcd.peer_port: must differ from client_port");
    }
    let listen = match &given.listen {
        Some(text) => text.trim_matches(['[', ']']).parse().ok().or_else(|| {
            errors.push(format!("primacy.etcd.listen: expected an IP address, found {text:?}"));
            None
        }),
        None if host == "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        None => host.parse().ok(),
    };
    let quota_bytes = given.quota_bytes();
    if !(QUOTA_BYTES_MIN..=i64::MAX as u64).contains(&quota_bytes) {
        errors.push(format!("primacy.etcd.quota_bytes: must be at least {QUOTA_BYTES_MIN} and below 2^63"));
    }
    let history = duration("history", given.history(), errors);
    if history.is_zero() {
        errors.push("primacy.etcd.history: must be at least 1 s, because watches need recent revisions");
    }
    let snapshot_interval = duration("snapshot_interval", given.snapshot_interval(), errors);
    if given.snapshot_keep == Some(0) {
        errors.push(
            "primacy.etcd.snapshot_keep: must be at least 1; set snapshot_interval to 0 for no snapshots",
        );
    }
    ManagedEtcd {
        data_dir: std::path::absolute(data_dir).unwrap_or_default(),
        client: Address { host: host.clone(), port: client_port },
        peer: Address { host, port: peer_port },
        // etcd cannot listen on a host name.
        listen: listen.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
        bin: given.bin.as_deref().filter(|bin| !bin.is_empty()).unwrap_or(defaults.bin()).into(),
        quota_bytes,
        history,
        snapshot_interval: Some(snapshot_interval).filter(|interval| !interval.is_zero()),
        snapshot_keep: given.snapshot_keep(),
    }
}

/// Reads `primacy.etcd`, and supplies the keys that a member with managed etcd or a witness may omit.
pub(super) fn prepare(file: &mut keys::File, document: &Value, errors: &mut Errors) -> Option<ManagedEtcd> {
    let rest = file.restapi.connect_address.as_ref().or(file.restapi.listen.as_ref());
    let rest_host = rest.and_then(|text| parse_address(text, 8008)).map(|address| address.host);
    let managed = file.primacy.etcd.take().map(|given| config(given, &rest_host.unwrap_or_default(), errors));
    if let Some(managed) = &managed {
        if !file.etcd.hosts().is_empty() {
            errors.push("etcd: managed etcd is configured in the etcd3 section; rename this section");
        }
        if file.etcd3.hosts().is_empty() {
            file.etcd3.host = Some(managed.client.to_string());
        }
        check_client(&file.etcd3, errors);
    }
    if file.primacy.witness == Some(true) {
        if managed.is_none() {
            errors.push("primacy.witness: a witness only runs etcd, so it needs primacy.etcd.data_dir");
        }
        if !document["postgresql"].is_null() {
            errors.push("postgresql: a witness runs no PostgreSQL; remove this section or primacy.witness");
        }
        // Commands share the settings of a database member. Nothing is ever started with these values.
        let dir = managed.as_ref().map_or_else(|| "/".into(), |managed| managed.data_dir.clone());
        file.postgresql.data_dir = Some(dir.join("witness").display().to_string());
        file.postgresql.listen = Some("127.0.0.1:5432".to_owned());
    }
    managed
}

fn check_client(etcd3: &keys::Etcd, errors: &mut Errors) {
    let is_set = |value: &Option<String>| value.as_ref().is_some_and(|text| !text.is_empty());
    let has_tls = etcd3.protocol.as_deref() == Some("https") || etcd3.hosts().concat().contains("https://");
    let files = [&etcd3.cacert, &etcd3.cert, &etcd3.key].map(is_set);
    if has_tls && files.contains(&false) {
        errors.push("primacy.etcd: with TLS, the member needs all of etcd3.cacert, etcd3.cert and etcd3.key");
    } else if !has_tls && files.contains(&true) {
        errors.push("etcd3.protocol: set it to https, or managed etcd would ignore the certificate files");
    }
    if is_set(&etcd3.username) {
        errors.push(
            "etcd3.username: managed etcd authenticates clients by certificate; remove username and password",
        );
    }
    if etcd3.proxy.is_some() || etcd3.use_proxies == Some(true) {
        errors.push(
            "etcd3.proxy: the agent must reach managed etcd members directly; remove proxy and use_proxies",
        );
    }
}

/// Checks the section against the other sections.
pub(super) fn check(managed: &ManagedEtcd, postgres: &Postgres, rest: &Rest, errors: &mut Errors) {
    if !postgres.data_dir.as_os_str().is_empty() && managed.data_dir.starts_with(&postgres.data_dir) {
        errors.push("primacy.etcd.data_dir: must be outside postgresql.data_dir, which a re-clone replaces");
    }
    for (key, address) in [("client_port", &managed.client), ("peer_port", &managed.peer)] {
        for (other, taken) in [("restapi", &rest.connect), ("postgresql", &postgres.connect)] {
            if address == taken {
                errors.push(format!("primacy.etcd.{key}: {other}.listen also uses port {}", address.port));
            }
        }
    }
}

fn host(text: &str, errors: &mut Errors) -> String {
    let host = text.trim().trim_matches(['[', ']']);
    let is_name = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    match host.parse::<IpAddr>() {
        Ok(address) if !address.is_unspecified() => {}
        Err(_) if is_name => {}
        Ok(_) | Err(_) => {
            errors.push(format!(
                "primacy.etcd.address: expected the host name or IP address, without a port, at which other members \
                 reach this host, found {text:?}"
            ));
            // A valid name keeps the keys that default to this one from repeating the error.
            return "localhost".to_owned();
        }
    }
    host.to_owned()
}

fn port(key: &str, number: u64, default: u64, errors: &mut Errors) -> u16 {
    u16::try_from(number).ok().filter(|port| *port != 0).unwrap_or_else(|| {
        errors.push(format!("primacy.etcd.{key}: expected a port from 1 to 65535, found {number}"));
        default as u16
    })
}

fn duration(key: &str, text: &str, errors: &mut Errors) -> Duration {
    parse_duration(text).unwrap_or_else(|| {
        errors.push(format!("primacy.etcd.{key}: expected {DURATION_SYNTAX}, found {text:?}"));
        Duration::MAX
    })
}

#[cfg(test)]
mod tests {
    use crate::settings::Settings;

    const WITNESS: &str = "scope: s\nname: w\nrestapi: {listen: '10.0.0.3:8008'}\n";

    fn witness(etcd: &str, more: &str) -> Result<Settings, String> {
        let text = format!("{WITNESS}primacy: {{witness: true, etcd: {{{etcd}}}}}\n{more}");
        Settings::parse(&text).map_err(|error| error.to_string())
    }

    #[test]
    fn only_the_directory_is_required() {
        let settings = witness("data_dir: /e", "").unwrap();
        let managed = settings.store.managed.unwrap();
        assert!(settings.witness);
        assert_eq!(settings.store.endpoints, ["10.0.0.3:2379"]);
        assert_eq!(
            (managed.peer.to_string(), managed.listen.to_string()),
            ("10.0.0.3:2380".into(), "10.0.0.3".into())
        );
        let named = witness("data_dir: /e, address: db3.example", "").unwrap().store.managed.unwrap();
        assert!(named.listen.is_unspecified());
    }

    #[test]
    fn errors_name_their_key() {
        for (etcd, more, key) in [
            ("bin: etcd", "", "primacy.etcd.data_dir"),
            ("data_dir: /e, address: 'a:2379'", "", "primacy.etcd.address"),
            ("data_dir: /e, address: 0.0.0.0", "", "primacy.etcd.address"),
            ("data_dir: /e, listen: db3", "", "primacy.etcd.listen"),
            ("data_dir: /e, client_port: 70000", "", "primacy.etcd.client_port"),
            ("data_dir: /e, client_port: 8008", "", "primacy.etcd.client_port"),
            ("data_dir: /e, peer_port: 2379", "", "primacy.etcd.peer_port"),
            ("data_dir: /e, history: soon", "", "primacy.etcd.history"),
            ("data_dir: /e, snapshot_keep: 0", "", "primacy.etcd.snapshot_keep"),
            ("data_dir: /e", "postgresql: {data_dir: /d}", "postgresql"),
            ("data_dir: /e", "etcd3: {username: u, password: p}", "etcd3.username"),
        ] {
            let error = witness(etcd, more).unwrap_err();
            assert!(error.starts_with(&format!("{key}: ")) && error.lines().count() == 1, "{etcd}: {error}");
        }
    }
}
