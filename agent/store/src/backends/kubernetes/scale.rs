//! Tells the leader how many pods the StatefulSet `SCOPE` should have.
//!
//! A pod that scaling removes is gone on purpose, unlike one that fails. It must not keep the cluster in strict mode, in which the last
//! pod could not commit.

use super::api::Object;
use super::keys::KubernetesKeys;
use crate::backends::document::DocumentClient;
use crate::records::directory::{Contents, Directory};
use primacy_core::Name;
use serde_json::Value;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(2);

/// The interval if there is no such StatefulSet, or no right to read it.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps [`Contents::pod_numbers`] current unless another member leads.
pub async fn run(client: DocumentClient<KubernetesKeys>, me: Name, directory: Directory) {
    let keys = &client.native;
    let publish = |numbers| {
        if directory.get().pod_numbers != numbers {
            directory.update(|contents| contents.pod_numbers = numbers);
        }
    };
    loop {
        let mut delay = INTERVAL;
        if directory.get().leader_name().is_some_and(|leader| leader != me.as_str()) {
            publish(None);
        } else {
            match timeout(INTERVAL, keys.api.get(Object("statefulsets", &keys.scope))).await {
                Ok(Ok(Some(set))) => publish(pod_numbers(&set)),
                Ok(Ok(None)) => {
                    publish(None);
                    delay = IDLE_INTERVAL;
                }
                Ok(Err(error)) if error.cause.is_some() => {
                    tracing::debug!(%error, "could not read the StatefulSet");
                    delay = IDLE_INTERVAL;
                }
                Ok(Err(_)) | Err(_) => {}
            }
        }
        sleep(delay).await;
    }
}

/// `None` for a StatefulSet that is scaled to 0, because that only stops the cluster.
fn pod_numbers(set: &Value) -> Option<Range<u64>> {
    let replicas = set["spec"]["replicas"].as_u64().filter(|replicas| *replicas > 0)?;
    let first = set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
    Some(first..first + replicas)
}

/// Whether `member` is a pod that the StatefulSet `scope` no longer includes.
pub fn is_removed(contents: &Contents, scope: &str, member: &str) -> bool {
    let Some(wanted) = &contents.pod_numbers else { return false };
    let Some((set, number)) = member.rsplit_once('-') else { return false };
    set == scope && number.parse().is_ok_and(|number| !wanted.contains(&number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_pods_outside_a_running_set_are_removed() {
        let removed = |spec: Value| {
            let contents =
                Contents { pod_numbers: pod_numbers(&json!({"spec": spec})), ..Contents::default() };
            let members = ["my-db-0", "my-db-1", "my-db-2", "my-db-west", "other-7", "vm"];
            members.into_iter().filter(|member| is_removed(&contents, "my-db", member)).collect::<Vec<_>>()
        };
        assert_eq!(removed(json!({"replicas": 1})), ["my-db-1", "my-db-2"]);
        assert_eq!(removed(json!({"replicas": 2, "ordinals": {"start": 1}})), ["my-db-0"]);
        assert_eq!(removed(json!({"replicas": 3})), [""; 0]);
        assert_eq!(removed(json!({"replicas": 0})), [""; 0]);
    }
}
