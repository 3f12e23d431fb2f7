//! Finds out which store a file configures.

use super::errors::Errors;
use super::store::StoreSettings;
use super::unsupported::{self, Unsupported};
use super::{consul, keys, kubernetes, zookeeper};
use serde_json::Value;
use std::mem::take;

/// The sections with content, other than etcd's.
fn sections(file: &keys::File, document: &Value) -> Vec<&'static str> {
    let has_address = [
        ("consul", file.consul.host.is_some() || file.consul.url.is_some()),
        ("zookeeper", file.zookeeper.hosts.is_some()),
        ("kubernetes", file.kubernetes.namespace.is_some() || !file.kubernetes.labels.is_empty()),
    ];
    let is_set = |(name, has_address): &(&str, bool)| *has_address || unsupported::is_set(&document[name]);
    has_address.into_iter().filter(is_set).map(|(name, _)| name).collect()
}

pub(super) fn has_etcd(file: &keys::File) -> bool {
    let is_set = |etcd: &keys::Etcd| !etcd.hosts().is_empty() || !etcd.srv.is_null();
    is_set(&file.etcd3) || is_set(&file.etcd) || file.primacy.etcd.is_some()
}

fn two_stores(other: &str) -> String {
    format!("{other} is configured too; keep only the section of the store that holds this cluster")
}

/// The settings of the store; `None` if it is etcd.
///
/// Earlier releases ran an existing member whose file had another store beside etcd. That still works, but such a section is added to
/// `unsupported`, because the cluster may be in that store.
pub(super) fn other_than_etcd(
    file: &mut keys::File,
    document: &Value,
    unsupported: &mut Vec<Unsupported>,
    errors: &mut Errors,
) -> Option<StoreSettings> {
    let sections = sections(file, document);
    if has_etcd(file) {
        unsupported
            .extend(sections.iter().map(|name| unsupported::prevents_joining(name, two_stores("etcd"))));
        return None;
    }
    if let [first, second, ..] = sections[..] {
        errors.push(format!("{first}: {}", two_stores(second)));
    }
    Some(match *sections.first()? {
        "consul" => consul::config(take(&mut file.consul), errors),
        "kubernetes" => {
            kubernetes::config(take(&mut file.kubernetes), file.scope.as_deref().unwrap_or_default(), errors)
        }
        _ => zookeeper::config(take(&mut file.zookeeper), errors),
    })
}
