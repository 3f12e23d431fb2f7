//! Reads a label of the node on which this member's pod runs.

use super::api::{Api, Object};
use crate::backend::StoreError;
use primacy_member::settings::{Settings, StoreKind};

/// The value of `label` on the node of the pod that has the member's name.
///
/// # Errors
/// If the store is not Kubernetes, the API refuses or does not answer, or the node lacks the label.
pub async fn label(settings: &Settings, label: &str) -> Result<String, StoreError> {
    let StoreKind::Kubernetes(kubernetes) = &settings.store.kind else {
        return Err(StoreError::lasting("this cluster's store is not Kubernetes".to_owned()));
    };
    let api = Api::new(kubernetes)?;
    let name = settings.name.as_str();
    let pod = api.get(Object("pods", name)).await?.unwrap_or_default();
    let Some(node) = pod["spec"]["nodeName"].as_str() else {
        return Err(StoreError::lasting(format!("there is no running pod named {name}")));
    };
    let object = api.get(Object("nodes", node)).await?.unwrap_or_default();
    let value = object["metadata"]["labels"][label].as_str().filter(|value| !value.is_empty());
    value.map(str::to_owned).ok_or_else(|| StoreError::lasting(format!("node {node} has no label {label}")))
}
