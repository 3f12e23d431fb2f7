//! The `kubernetes` section.

use super::errors::Errors;
use super::keys::{self, Parameters};
use super::store::{Kubernetes, RoleLabels, ServiceEndpoint, ServicePort, StoreKind, StoreSettings};
use serde_json::Value;
use std::collections::BTreeMap;

pub(super) fn config(given: keys::Kubernetes, scope: &str, errors: &mut Errors) -> StoreSettings {
    for (key, name) in [("scope", scope), ("kubernetes.namespace", given.namespace())] {
        if !name.is_empty() && !is_object_name(name) {
            errors.push(format!(
                "{key}: Kubernetes needs at most 63 lowercase letters, digits and inner hyphens, found {name:?}"
            ));
        }
    }
    let mut labels = entries(&given.labels);
    labels.insert(given.scope_label().to_owned(), scope.to_owned());
    let path = |text: &Option<String>| text.clone().filter(|text| !text.is_empty()).map(Into::into);
    let kubernetes = Kubernetes {
        namespace: given.namespace().to_owned(),
        object: format!("{scope}-primacy"),
        labels,
        roles: RoleLabels {
            name: given.role_label().to_owned(),
            leader: given.leader_label_value().to_owned(),
            follower: given.follower_label_value().to_owned(),
            standby_leader: given.standby_leader_label_value().to_owned(),
            temporary_name: given.tmp_role_label.clone().filter(|name| !name.is_empty()),
            bootstrap: entries(&given.bootstrap_labels),
        },
        endpoint: given.use_endpoints().then(|| endpoint(&given, errors)).flatten(),
        cacert: path(&given.cacert),
        kubeconfig: path(&given.kubeconfig),
        site_label: given.site_label,
        context: given.context.filter(|name| !name.is_empty()),
    };
    StoreSettings { kind: StoreKind::Kubernetes(Box::new(kubernetes)), ..StoreSettings::default() }
}

fn is_object_name(name: &str) -> bool {
    name.len() <= 63
        && name.trim_matches('-') == name
        && name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-'))
}

fn entries(labels: &Parameters) -> BTreeMap<String, String> {
    labels.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))).collect()
}

fn endpoint(given: &keys::Kubernetes, errors: &mut Errors) -> Option<ServiceEndpoint> {
    let port = |port: &Value| {
        let number = match &port.as_object()?.get("port") {
            Some(Value::String(text)) => text.parse().ok()?,
            Some(number) => number.as_u64()?.try_into().ok()?,
            None => 5432,
        };
        Some(ServicePort { name: port["name"].as_str().unwrap_or_default().to_owned(), number })
    };
    let ports = match &given.ports {
        Value::Null => Some(vec![ServicePort { name: String::new(), number: 5432 }]),
        ports => {
            ports.as_array().filter(|all| !all.is_empty()).and_then(|all| all.iter().map(port).collect())
        }
    };
    if ports.is_none() {
        errors
            .push("kubernetes.ports: expected the Service's ports, such as [{name: postgresql, port: 5432}]");
    }
    let address = given.pod_ip.as_deref().and_then(|text| text.parse().ok());
    if address.is_none() {
        errors
            .push("kubernetes.pod_ip: use_endpoints needs this pod's IP address; take it from status.podIP");
    }
    Some(ServiceEndpoint { address: address?, ports: ports? })
}
