//! Builds a member's configuration from the part that the whole cluster shares and the part that describes its host.

use super::member::Member;
use crate::credentials::pki::{CA_CERTIFICATE, MEMBER_CERTIFICATE, MEMBER_KEY};
use primacy_member::host::secret;
use primacy_member::settings::{Section, Settings, patch};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::Path;

/// The keys that a joining member does not inherit.
const HOST_KEYS: &[(&str, &[&str])] = &[
    ("", &["name", "tags", "watchdog"]),
    ("/restapi", &["listen", "connect_address", "certfile", "keyfile", "keyfile_password", "cafile"]),
    ("/ctl", &["cacert", "certfile", "keyfile", "keyfile_password"]),
    ("/postgresql", &["listen", "connect_address", "proxy_address", "data_dir", "bin_dir", "pgpass"]),
    ("/postgresql", &["config_dir", "config_base_name", "custom_conf", "authentication"]),
    ("/postgresql/parameters", &["ssl_cert_file", "ssl_key_file"]),
    ("/primacy", &["source_addresses", "run_dir", "witness"]),
    ("/primacy/etcd", &["data_dir", "address", "listen", "client_port", "peer_port", "bin"]),
    ("/primacy/tls", &["dir"]),
    ("/bootstrap/from_backup", &["label", "fall_back", "recovery_conf"]),
    ("/proxy", &["source_address"]),
];

/// The shared part of a new cluster's configuration, with new passwords.
pub(super) fn new_cluster(scope: &str, locale: &str) -> anyhow::Result<Section> {
    let login = |username: &str| anyhow::Ok(json!({"username": username, "password": secret::generate()?}));
    Ok(section(json!({
        "scope": scope,
        "restapi": {"authentication": login("primacy")?, "mask_config": true},
        "postgresql": {"authentication": {
            "superuser": login("postgres")?,
            "replication": login("replicator")?,
            "rewind": login("rewinder")?,
        }},
        "primacy": {"disk_reserve_mb": 256, "require_proxy_source": true},
        "bootstrap": {
            "dcs": {
                "synchronous_mode": "quorum",
                "primacy": {"warm_standbys": true},
                "postgresql": {
                    "use_pg_rewind": true,
                    "pg_hba": ["local all all peer", "hostssl all all all scram-sha-256"],
                },
            },
            "initdb": ["data-checksums", {"encoding": "UTF8"}, {"locale": locale}],
        },
    })))
}

/// The shared part of a running member's `document`. Credentials come from `settings`, because environment variables or
/// a rotation may have supplied them.
pub(super) fn shared(mut document: Value, settings: &Settings, for_witness: bool) -> Section {
    for (pointer, keys) in HOST_KEYS {
        if let Some(section) = document.pointer_mut(pointer).and_then(Value::as_object_mut) {
            section.retain(|key, _| !keys.contains(&key.as_str()));
        }
    }
    // The empty key tells the new member that it needs a site of its own.
    if let Some(document) = document.as_object_mut() {
        document.shift_remove("site");
        document.extend(settings.site.as_deref().map(|_| ("site".to_owned(), Value::Null)));
    }
    // The empty section tells the new member to size PostgreSQL for its own host.
    if let Some(Value::Object(sizes)) = document.pointer_mut("/postgresql/default_parameters") {
        sizes.clear();
    }
    if let Some(names) = document.pointer_mut("/primacy/tls/names").and_then(Value::as_array_mut) {
        let own = [settings.name.as_str(), &settings.rest.connect.host, &settings.postgres.connect.host];
        names.retain(|name| name.as_str().is_some_and(|name| !own.contains(&name)));
    }
    let mut shared = section(document);
    let [superuser, replication, rewind] = settings
        .postgres
        .logins()
        .map(|login| json!({"username": login.username, "password": login.password}));
    let logins = json!({"superuser": superuser, "replication": replication, "rewind": rewind});
    patch(&mut shared, section(json!({"scope": settings.scope, "postgresql": {"authentication": logins}})));
    if let Some((username, password)) = settings.rest.login() {
        let login = json!({"username": username, "password": password});
        if shared.get("ctl").is_some_and(|ctl| ctl["authentication"]["username"] == username) {
            patch(&mut shared, section(json!({"ctl": {"authentication": login}})));
        }
        patch(&mut shared, section(json!({"restapi": {"authentication": login}})));
    }
    if let Some(user) = &settings.store.user {
        patch(&mut shared, section(json!({"etcd3": {"username": user.name, "password": user.password.0}})));
    }
    if for_witness {
        shared.retain(|key, _| key != "postgresql" && key != "bootstrap");
        patch(&mut shared, section(json!({"primacy": {"pgbouncer": null, "backup_secrets": null}})));
    }
    shared
}

/// The `sslrootcert` of a running member, if it is not the cluster CA's file. That of the replication role is preferred, because
/// a standby cluster streams with it.
pub(super) fn other_root_certificates(settings: &Settings) -> Option<String> {
    let postgres = &settings.postgres;
    let own = settings.pki.as_ref()?.dir.join(CA_CERTIFICATE);
    let mut options =
        [&postgres.replication, &postgres.superuser].into_iter().flat_map(|login| &login.connection);
    options.find(|(key, path)| *key == "sslrootcert" && own != Path::new(path)).map(|(_, path)| path.clone())
}

/// The complete configuration of `member`, whose address is `ip`.
pub(super) fn complete(shared: &Section, member: &Member, ip: IpAddr) -> Section {
    let [ca, certificate, key] =
        [CA_CERTIFICATE, MEMBER_CERTIFICATE, MEMBER_KEY].map(|name| member.tls_dir().join(name));
    let mut own = json!({
        "scope": shared.get("scope"),
        "name": member.name,
        "site": shared.get("site"),
        "restapi": {"listen": member.at(member.ports.rest), "certfile": certificate, "keyfile": key, "cafile": ca},
        "etcd3": {},
    });
    if let Some(postgres) = &member.postgres {
        let address = member.at(member.ports.postgres);
        let listen = if ip.is_loopback() { address.clone() } else { format!("127.0.0.1,{address}") };
        let login =
            |key: &str| shared.get("postgresql").map(|section| &section["authentication"]["superuser"][key]);
        own["postgresql"] = json!({
            "listen": listen,
            "connect_address": address,
            "data_dir": postgres.data_dir,
            "bin_dir": postgres.bin_dir,
            "parameters": {"ssl": "on", "ssl_cert_file": certificate, "ssl_key_file": key},
            "authentication": {"superuser": {
                "username": login("username"), "password": login("password"), "sslmode": "verify-full", "sslrootcert": ca,
            }},
        });
    } else {
        own["primacy"]["witness"] = json!(true);
    }
    if let Some(etcd) = &member.etcd {
        let local = member.at(member.ports.etcd);
        let hosts: Vec<_> =
            [&local].into_iter().chain(etcd.others.iter().filter(|other| **other != local)).collect();
        own["etcd3"] =
            json!({"hosts": hosts, "protocol": "https", "cacert": ca, "cert": certificate, "key": key});
        own["primacy"]["etcd"] = json!({
            "data_dir": member.etcd_dir(),
            "address": member.address,
            "client_port": member.ports.etcd,
            "peer_port": member.ports.etcd_peer,
            "bin": etcd.bin,
        });
    }
    for (key, path) in &member.store_files {
        own["etcd3"]["protocol"] = json!("https");
        own["etcd3"][key] = json!(path);
    }
    let inherited = shared.get("primacy").and_then(|section| section["tls"]["names"].as_array());
    let mut names: Vec<Value> = member.pki().names.into_iter().map(Value::from).collect();
    let more: Vec<Value> =
        inherited.into_iter().flatten().filter(|name| !names.contains(name)).cloned().collect();
    names.extend(more);
    own["primacy"]["tls"] = json!({"dir": member.tls_dir(), "names": names});
    let mut own = section(own);
    own.retain(|key, value| key != "site" || !value.is_null());
    fill(&mut own, shared);
    own
}

/// Adds the keys of `defaults` that `section` lacks.
fn fill(section: &mut Section, defaults: &Section) {
    for (key, default) in defaults {
        match (section.get_mut(key), default) {
            (Some(Value::Object(nested)), Value::Object(defaults)) => fill(nested, defaults),
            (Some(_), _) => {}
            (None, _) => drop(section.insert(key.clone(), default.clone())),
        }
    }
}

pub(super) fn section(value: Value) -> Section {
    if let Value::Object(section) = value { section } else { Section::new() }
}
