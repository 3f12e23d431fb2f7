//! Finds settings that give more clients access than the operator probably intends.

use super::limits::read_files;
use primacy_features::credentials::pki::Certificate;
use primacy_features::credentials::rotation::plan;
use primacy_features::credentials::rotation::state::State;
use primacy_member::settings::{Settings, masking};
use primacy_os::text_files;
use primacy_tls::ClientAuth;
use std::path::Path;

/// Each finding with its remedy.
pub(super) async fn inspect(settings: &Settings) -> Vec<(String, String)> {
    let secret = masking::exposure(settings);
    let settings = settings.clone();
    // The check of the certificates reports unreadable files.
    let (shared, rotation) =
        read_files(move || Ok((shared_authority(&settings), unfinished_rotation(&settings))))
            .await
            .unwrap_or_default();
    let remedy = "issue client certificates from another CA than that of etcd3.cacert (/usr/share/primacy/docs/operations/security.md)";
    let findings =
        [(secret, masking::REMEDY), (shared, remedy), (rotation, "repeat the `primacy rotate` command")]
            .into_iter();
    findings.filter_map(|(finding, remedy)| Some((finding?, remedy.to_owned()))).collect()
}

fn unfinished_rotation(settings: &Settings) -> Option<String> {
    plan::unfinished(&[State::load(&settings.pki.as_ref()?.dir).ok()?.progress])?;
    Some("a rotation is unfinished, so the old credentials may still be valid".to_owned())
}

/// Managed etcd gives full access to every certificate of a CA that it trusts.
fn shared_authority(settings: &Settings) -> Option<String> {
    let read = |path: &Path| Certificate::parse_all(&text_files::read(path).unwrap_or_default());
    let store = &settings.store;
    let rest = &settings.rest;
    let postgres = &settings.postgres;
    let of_etcd = read(store.managed.as_ref().and(store.tls_files.as_ref())?.trusted.as_ref()?);
    // With the cluster CA, the members themselves are the clients of the REST API.
    let of_rest = rest.tls.as_ref().filter(|_| rest.clients != ClientAuth::Anybody && settings.pki.is_none());
    let others = [
        (
            "PostgreSQL's ssl_ca_file",
            postgres.parameters.get("ssl_ca_file").map(|path| postgres.data_dir.join(path)),
        ),
        ("restapi.cafile", of_rest.and_then(|files| files.trusted.clone())),
    ];
    others.into_iter().find_map(|(key, path)| {
        let is_shared = read(&path?).iter().any(|ca| of_etcd.iter().any(|other| other.pin == ca.pin));
        is_shared.then(|| format!("managed etcd trusts a CA of {key}, so each client certificate of that CA controls the cluster"))
    })
}
