//! Reads and deletes the pods of the StatefulSet that has the cluster's name.

use super::api::{Api, Object, Patch};
use crate::backend::StoreError;
use primacy_member::settings::{Settings, StoreKind};
use serde_json::Value;
use std::cell::OnceCell;

/// A client for the StatefulSet.
pub struct StatefulSet {
    api: Api,
    name: String,
    /// The template that was read first.
    revision: OnceCell<Value>,
}

/// One pod that the StatefulSet should have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    /// Also the name of its member.
    pub name: String,
    /// Empty if the pod does not exist, or is being deleted.
    pub uid: String,
    /// Whether it was made from an earlier template.
    pub is_outdated: bool,
    /// Whether its agent's container runs.
    pub is_running: bool,
    /// The kubelet's verdict, which lags behind the member's state.
    pub is_ready: bool,
}

impl StatefulSet {
    /// # Errors
    /// If the store is not Kubernetes, or there are no credentials.
    pub fn of(settings: &Settings) -> Result<StatefulSet, StoreError> {
        let StoreKind::Kubernetes(kubernetes) = &settings.store.kind else {
            return Err(StoreError::lasting("this cluster's store is not Kubernetes".to_owned()));
        };
        Ok(StatefulSet {
            api: Api::new(kubernetes)?,
            name: settings.scope.clone(),
            revision: OnceCell::new(),
        })
    }

    /// The pods, in the order of their numbers; `None` if the template has changed since the first call.
    ///
    /// # Errors
    /// If a request fails, the controller has not seen the present template yet, or it is removing pods.
    pub async fn pods(&self) -> Result<Option<Vec<Pod>>, StoreError> {
        let set = self.api.get(Object("statefulsets", &self.name)).await?;
        let set = set.filter(|set| set["status"]["observedGeneration"] == set["metadata"]["generation"]);
        let set = set.ok_or_else(|| {
            StoreError::new(format!("statefulsets/{} is missing, or has just changed", self.name), false)
        })?;
        let revision = &set["status"]["updateRevision"];
        if self.revision.get_or_init(|| revision.clone()) != revision {
            return Ok(None);
        }
        if set["status"]["replicas"].as_u64() > set["spec"]["replicas"].as_u64() {
            return Err(StoreError::new(format!("statefulsets/{} is being scaled down", self.name), false));
        }
        let mut pods = Vec::new();
        for number in 0..set["spec"]["replicas"].as_u64().unwrap_or_default() {
            let name = format!("{}-{number}", self.name);
            let found = self.api.get(Object("pods", &name)).await?;
            let Some(pod) = found.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()) else {
                pods.push(Pod { name, ..Pod::default() });
                continue;
            };
            let any = |list: &str, test: fn(&Value) -> bool| {
                pod["status"][list].as_array().is_some_and(|all| all.iter().any(test))
            };
            pods.push(Pod {
                name,
                uid: pod["metadata"]["uid"].as_str().unwrap_or_default().to_owned(),
                is_outdated: pod["metadata"]["labels"]["controller-revision-hash"] != *revision,
                is_running: any("containerStatuses", |it| {
                    it["name"] == "primacy" && it["state"]["running"].is_object()
                }),
                is_ready: any("conditions", |it| it["type"] == "Ready" && it["status"] == "True"),
            });
        }
        Ok(Some(pods))
    }

    /// Deletes `pod`, unless it has been replaced already.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn delete(&self, pod: &Pod) -> Result<(), StoreError> {
        self.api.patch(Object("pods", &pod.name), Patch::Delete(pod.uid.clone())).await.map(drop)
    }
}
