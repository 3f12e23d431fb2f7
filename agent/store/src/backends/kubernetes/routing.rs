//! Labels this member's pod with its role, and keeps the leader's address in the EndpointSlice of the Service `SCOPE`.
//!
//! A Service that selects by label would keep an isolated primary beside its successor until Kubernetes notices that the node is
//! gone. The EndpointSlice has one address, which each new leader overwrites as soon as it has the lease.

use super::api::{Object, Patch, pointer};
use super::entries::KEEP;
use super::keys::{EPOCH_ANNOTATION, KubernetesKeys};
use crate::backend::StoreError;
use crate::backends::document::DocumentClient;
use crate::records::directory::Directory;
use crate::records::patroni_keys::Published;
use primacy_core::store::Key;
use primacy_core::{Epoch, Name, Revision};
use primacy_member::host::clock::now;
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::settings::{RoleLabels, ServiceEndpoint};
use serde_json::{Map, Value, json};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The objects are compared again after this long, because somebody may have edited them.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// How long an exiting leader waits for another member to take the lease, before it removes its address.
const SUCCESSOR_WAIT: Duration = Duration::from_millis(250);

/// The states in which a pod has the `bootstrap_labels`.
const BOOTSTRAP_STATES: [&str; 4] = [
    "initializing new cluster",
    "running custom bootstrap script",
    "starting after custom bootstrap",
    "creating replica",
];

/// What the objects should say about this member.
#[derive(PartialEq)]
struct Wanted {
    /// Null removes a label. If it is empty, the labels stay as they are.
    labels: Map<String, Value>,
    /// Its epoch and the revision of its lease record, while it leads.
    lease: Option<(Epoch, Revision)>,
}

impl Wanted {
    /// `None` leaves the objects as they are. The agent is then starting or exiting, and its PostgreSQL may still be the primary.
    fn new(roles: &RoleLabels, published: &Published, directory: &Directory) -> Option<Wanted> {
        // kube-proxy applies the EndpointSlice during the promotion. Until then, the Service has no better address.
        if let Some(lease) = directory.leader_change.get().promoting.zip(published.lease_revision) {
            return Some(Wanted { labels: Map::new(), lease: Some(lease) });
        }
        let state = published.member.state.as_str();
        let role = published.member.role.as_str();
        let lease = published.quorum.as_ref().map(|record| record.epoch).zip(published.lease_revision);
        let lease = lease.filter(|_| ["primary", "standby_leader"].contains(&role));
        let (value, standard) = match (state, role, lease) {
            (_, "primary", Some(_)) => Some((&roles.leader, "primary")),
            (_, _, Some(_)) => Some((&roles.standby_leader, "primary")),
            ("running", "replica", None) => Some((&roles.follower, "replica")),
            ("running" | "unknown", _, None) => return None,
            _ => None,
        }
        .unzip();
        let is_new = BOOTSTRAP_STATES.contains(&state);
        let mut labels: Map<_, _> = roles
            .bootstrap
            .iter()
            .map(|(name, value)| (name.clone(), json!(is_new.then_some(value))))
            .collect();
        labels.insert(roles.name.clone(), json!(value));
        labels.extend(roles.temporary_name.clone().map(|name| (name, json!(standard))));
        Some(Wanted { labels, lease })
    }
}

/// Whether `found` has every value in `wanted`, which is a merge patch.
fn includes(found: &Value, wanted: &Value) -> bool {
    match wanted {
        Value::Object(entries) => entries.iter().all(|(name, value)| includes(&found[name], value)),
        _ => found == wanted,
    }
}

/// The objects of one member.
struct Router {
    client: DocumentClient<KubernetesKeys>,
    me: Name,
    /// The name of the pod's node, once that is known. Some load balancers need it.
    node: Option<Value>,
    /// Whether the EndpointSlice may name this member.
    may_be_listed: bool,
    /// The lease for which the labels of the former leaders have been removed.
    unlabelled_for: Option<Revision>,
}

impl Router {
    fn slice(&self, own: &ServiceEndpoint, epoch: Epoch) -> Value {
        let keys = &self.client.native;
        let mut labels = keys.settings.labels.clone();
        labels.insert("kubernetes.io/service-name".to_owned(), keys.scope.clone());
        labels.insert("endpointslice.kubernetes.io/managed-by".to_owned(), "primacy".to_owned());
        let pod = json!({"kind": "Pod", "namespace": keys.api.namespace, "name": self.me});
        let ports =
            own.ports.iter().map(|port| json!({"name": port.name, "port": port.number, "protocol": "TCP"}));
        let mut annotations = Value::from_iter(KEEP);
        annotations[EPOCH_ANNOTATION] = json!(epoch.0.to_string());
        let mut endpoint =
            json!({"addresses": [own.address], "conditions": {"ready": true}, "targetRef": pod});
        if let Some(node) = &self.node {
            endpoint["nodeName"] = node.clone();
        }
        json!({
            "metadata": {"labels": labels, "annotations": annotations},
            "endpoints": [endpoint],
            "ports": Vec::from_iter(ports),
        })
    }

    /// Changes the EndpointSlice `found`, unless somebody else has done so.
    async fn patch_slice(&self, found: &Value, mut patch: Value) -> Result<(), StoreError> {
        let keys = &self.client.native;
        let name = self.client.native.slice_name();
        patch["metadata"]["resourceVersion"] = found["metadata"]["resourceVersion"].clone();
        let patched = keys.api.patch(Object("endpointslices", &name), Patch::Merge(patch)).await?;
        patched.map(drop).ok_or_else(|| StoreError::new(format!("endpointslices/{name} has changed"), false))
    }

    /// The lease is confirmed between the read and the conditional write of the EndpointSlice. A later epoch therefore either
    /// prevents the write, or overwrites it.
    async fn list(&mut self, own: &ServiceEndpoint, epoch: Epoch, lease: Revision) -> Result<(), StoreError> {
        let keys = &self.client.native;
        let name = self.client.native.slice_name();
        let object = Object("endpointslices", &name);
        let wanted = self.slice(own, epoch);
        self.may_be_listed = true;
        let mut found = keys.api.get(object).await?;
        if found.is_none() {
            let empty = json!({
                "apiVersion": "discovery.k8s.io/v1",
                "kind": "EndpointSlice",
                "metadata": {"name": name, "labels": wanted["metadata"]["labels"]},
                "addressType": if own.address.is_ipv4() { "IPv4" } else { "IPv6" },
            });
            found = keys.api.patch(object, Patch::Apply(empty)).await?;
        }
        let found = found.unwrap_or_default();
        if includes(&found, &wanted) {
            return Ok(());
        }
        let current = self.client.read_if_unchanged(&Key::Lease, lease).await?;
        if current.is_some() { self.patch_slice(&found, wanted).await } else { Ok(()) }
    }

    /// Removes this member's address, which Kubernetes may give to any other pod.
    async fn unlist(&mut self) -> Result<(), StoreError> {
        let keys = &self.client.native;
        let name = self.client.native.slice_name();
        let found = keys.api.get(Object("endpointslices", &name)).await?.unwrap_or_default();
        if found["endpoints"][0]["targetRef"]["name"] == self.me.as_str() {
            self.patch_slice(&found, json!({"endpoints": []})).await?;
        }
        self.may_be_listed = false;
        Ok(())
    }

    /// kube-proxy applies one change a second, so a former leader removes its address only if no successor is about to.
    async fn update_slice(&mut self, wanted: &Wanted, may_unlist: bool) -> Result<(), StoreError> {
        match (self.client.native.settings.endpoint.clone(), wanted.lease) {
            (Some(own), Some((epoch, lease))) => self.list(&own, epoch, lease).await,
            (Some(_), None) if may_unlist && self.may_be_listed => self.unlist().await,
            _ => Ok(()),
        }
    }

    async fn update_labels(&mut self, wanted: &Wanted) -> Result<(), StoreError> {
        if wanted.labels.is_empty() {
            return Ok(());
        }
        let api = &self.client.native.api;
        let pod = Object("pods", self.me.as_str());
        let patch = json!({"metadata": {"labels": wanted.labels}});
        let found = api.get(pod).await?.ok_or_else(|| {
            StoreError::lasting(format!(
                "there is no pod {} in {}; set `name` to the name of this pod",
                self.me, api.namespace
            ))
        })?;
        self.node = found["spec"].get("nodeName").cloned();
        if !includes(&found, &patch) {
            api.patch(pod, Patch::Merge(patch)).await?;
        }
        if let Some((_, lease)) = wanted.lease.filter(|(_, lease)| self.unlabelled_for != Some(*lease)) {
            self.unlabel_predecessors(lease).await?;
            self.unlabelled_for = Some(lease);
        }
        Ok(())
    }

    /// An isolated leader cannot remove its own label.
    async fn unlabel_predecessors(&self, lease: Revision) -> Result<(), StoreError> {
        let keys = &self.client.native;
        let roles = &keys.settings.roles;
        let prefix = keys.paths.note("addresses/");
        let listing = self.client.read_if_unchanged(&Key::Lease, lease).await?.unwrap_or_default();
        let names = listing.keys().filter_map(|key| key.strip_prefix(&prefix));
        for name in names.filter(|name| *name != self.me.as_str()) {
            let pod = Object("pods", name);
            // The right for a pod may have been removed with it.
            let found = match keys.api.get(pod).await {
                Err(error) if error.cause.is_some() => None,
                found => found?,
            };
            let labels = &found.unwrap_or_default()["metadata"]["labels"];
            if labels[&roles.name] == roles.leader || labels[&roles.name] == roles.standby_leader {
                let path = |name: &String| pointer("/metadata/labels", name);
                let test = json!({"op": "test", "path": path(&roles.name), "value": labels[&roles.name]});
                let present =
                    roles.temporary_name.iter().chain([&roles.name]).filter(|name| labels[name].is_string());
                let removals = present.map(|name| json!({"op": "remove", "path": path(name)}));
                keys.api.patch(pod, Patch::Operations([test].into_iter().chain(removals).collect())).await?;
            }
        }
        Ok(())
    }

    async fn update(&mut self, wanted: &Wanted, may_unlist: bool) -> Result<(), StoreError> {
        let late =
            Err(StoreError::new(format!("{:?} did not answer in time", self.client.native.api), false));
        let slice = timeout(REQUEST_TIMEOUT, self.update_slice(wanted, may_unlist)).await;
        let labels = timeout(REQUEST_TIMEOUT, self.update_labels(wanted)).await;
        slice.unwrap_or(late.clone()).and(labels.unwrap_or(late))
    }
}

/// Keeps the objects current, until the sender of `state` is dropped.
pub(crate) async fn run(
    client: DocumentClient<KubernetesKeys>,
    me: Name,
    directory: Directory,
    mut state: watch::Receiver<Published>,
) {
    let settings = client.native.settings.clone();
    let mut router = Router { client, me, node: None, may_be_listed: true, unlabelled_for: None };
    let mut applied = None;
    let mut due = Instant::now();
    let errors = LogRateLimiter::default();
    loop {
        let wanted = Wanted::new(&settings.roles, &state.borrow_and_update(), &directory);
        if wanted != applied || Instant::now() >= due {
            let mut delay = REFRESH_INTERVAL;
            if let Some(new) = &wanted
                && let Err(error) = router.update(new, wanted == applied).await
            {
                if error.cause.is_none() {
                    delay = RETRY_DELAY;
                } else if errors.is_due(now(), "routing").is_some() {
                    tracing::error!(
                        "Services may lead to the wrong pod, because this member cannot update them: {error}"
                    );
                }
            }
            applied = wanted;
            due = Instant::now() + delay;
        }
        tokio::select! {
            () = sleep_until(due) => {}
            changed = state.changed() => if changed.is_err() { break },
        }
    }
    let Some(last) = Wanted::new(&settings.roles, &state.borrow(), &directory) else { return };
    let has_successor = || directory.get().leader_name().is_some_and(|name| name != router.me.as_str());
    if router.may_be_listed && !has_successor() {
        sleep(SUCCESSOR_WAIT).await;
    }
    let may_unlist = !has_successor();
    let _ = router.update(&last, may_unlist).await;
}
