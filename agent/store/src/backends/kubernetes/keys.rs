//! The [`Native`] operations on one ConfigMap.
//!
//! Kubernetes has no keys that expire. A lease is an entry with a time, after which readers ignore the keys that name it.

use super::api::{Api, Events, Object, Patch};
use super::entries::{Entries, replacement};
use crate::backend::{Cause, LeaseId, Server, StoreError, Write};
use crate::backends::document::{Listing, Native};
use crate::paths::Paths;
use primacy_member::settings::{Kubernetes, Settings};
use primacy_os::random::nonzero_u64;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a response serves as the base of a write. After a conflict, the document must still list all writes since that base.
const BASE_AGE_MAX: Duration = Duration::from_secs(1);

/// The annotation of the primary's EndpointSlice with the epoch of the last leader.
pub(super) const EPOCH_ANNOTATION: &str = "primacy/epoch";

/// The keys of one cluster.
#[derive(Clone, Debug)]
pub struct KubernetesKeys {
    pub(super) api: Api,
    pub(super) settings: Arc<Kubernetes>,
    pub(super) scope: String,
    pub(super) paths: Paths,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The object in the last response, which spares a write its read.
    last: Option<(Arc<Entries>, Instant)>,
    /// The last lease that was granted.
    lease: Option<LeaseId>,
}

/// A watch of the ConfigMap.
pub struct Watch {
    events: Events,
    /// The last version that it has returned.
    version: i64,
}

impl KubernetesKeys {
    pub(crate) fn new(settings: &Settings, kubernetes: &Kubernetes) -> Result<KubernetesKeys, StoreError> {
        Ok(KubernetesKeys {
            api: Api::new(kubernetes)?,
            settings: Arc::new(kubernetes.clone()),
            scope: settings.scope.clone(),
            paths: Paths { prefix: settings.prefix.clone() },
            state: Arc::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn object(&self) -> Object<'_> {
        Object("configmaps", &self.settings.object)
    }

    pub(super) fn slice_name(&self) -> String {
        format!("{}-primary", self.scope)
    }

    fn remember(&self, object: Option<Value>) -> Arc<Entries> {
        self.state().last.insert((Arc::new(Entries::new(object)), Instant::now())).0.clone()
    }

    async fn get(&self) -> Result<Arc<Entries>, StoreError> {
        Ok(self.remember(self.api.get(self.object()).await?))
    }

    fn listing(&self, entries: &Entries) -> Listing {
        entries.listing(&self.paths.prefix, self.api.now())
    }

    /// Returns false if a condition does not hold.
    async fn patch(&self, operations: Vec<Value>) -> Result<bool, StoreError> {
        let patched = self.api.patch(self.object(), Patch::Operations(operations)).await?;
        Ok(patched.map(|object| self.remember(Some(object))).is_some())
    }

    /// Like [`patch`](Self::patch), on the condition that the object has no entries. It is created if necessary.
    async fn patch_empty(&self, operations: Vec<Value>) -> Result<bool, StoreError> {
        let metadata = json!({"name": self.settings.object, "labels": self.settings.labels});
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
        match self.remember(self.api.patch(self.object(), Patch::Apply(object)).await?).initialization() {
            Some(first) => self.patch([first, operations].concat()).await,
            None => Ok(false),
        }
    }

    /// Fails if other objects show that the cluster exists, although the ConfigMap does not have it.
    async fn check_new_cluster(&self, is_bootstrap: bool) -> Result<(), StoreError> {
        let config = format!("{}-config", self.scope);
        let namespace = &self.api.namespace;
        for resource in ["configmaps", "endpoints"] {
            // A member that replaces Patroni has the right to read the resource that Patroni has used.
            let found = match self.api.get(Object(resource, &config)).await {
                Err(error) if error.cause == Some(Cause::Lasting) => None,
                found => found?,
            };
            if found.is_some_and(|object| object["metadata"]["annotations"]["initialize"].is_string()) {
                return Err(StoreError::lasting(format!(
                    "Patroni keeps this cluster in {resource}/{config}. Stop Patroni in all pods, delete that object, and run \
                     `primacy adopt` on the last primary before any agent starts"
                )));
            }
        }
        if !is_bootstrap || self.settings.endpoint.is_none() {
            return Ok(());
        }
        let name = self.slice_name();
        let slice = self.api.get(Object("endpointslices", &name)).await?.unwrap_or_default();
        if slice["metadata"]["annotations"][EPOCH_ANNOTATION].is_null() || self.get().await?.is_removed() {
            return Ok(());
        }
        Err(StoreError::lasting(format!(
            "not running initdb, because the ConfigMap {} of an existing cluster was deleted or emptied. Run `primacy rebuild-store` on the \
             last primary; or, for a new and empty cluster, `kubectl delete -n {namespace} endpointslice {name}`",
            self.settings.object
        )))
    }
}

impl Native for KubernetesKeys {
    type Watch = Watch;

    fn reconnect(&self) -> KubernetesKeys {
        KubernetesKeys { api: self.api.reconnect(), ..self.clone() }
    }

    fn endpoint(&self) -> String {
        self.api.endpoint()
    }

    async fn servers(&self, _: &Settings) -> Vec<Server> {
        Vec::new()
    }

    async fn read(&self, is_linearizable: bool) -> Result<Listing, StoreError> {
        let last =
            self.state().last.clone().filter(|(_, at)| !is_linearizable && at.elapsed() < BASE_AGE_MAX);
        let entries = match last {
            Some((last, _)) => last,
            None => self.get().await?,
        };
        Ok(self.listing(&entries))
    }

    async fn replace(&self, base: &Listing, keys: &[String], writes: &[Write]) -> Result<bool, StoreError> {
        let initialize = self.paths.patroni("initialize");
        for write in writes {
            match write {
                Write::PutExpiring(_, _, lease) if self.state().lease != Some(*lease) => {
                    return Err(StoreError::because(Cause::LeaseExpired, "the lease has expired".to_owned()));
                }
                Write::Put(key, system) if *key == initialize && !base.contains_key(key) => {
                    self.check_new_cluster(system.is_empty()).await?;
                }
                _ => {}
            }
        }
        let operations = replacement(&self.paths.prefix, base, keys, writes);
        if base.is_empty() { self.patch_empty(operations).await } else { self.patch(operations).await }
    }

    async fn watch(&self) -> Result<(Watch, Listing), StoreError> {
        // In this order, no event is older than the read.
        let entries = self.get().await?;
        let events = self.api.watch(self.object()).await?;
        Ok((Watch { events, version: entries.version }, self.listing(&entries)))
    }

    async fn next(&self, watch: &mut Watch, quiet: Duration) -> Result<Listing, StoreError> {
        let entries = match timeout(quiet, watch.events.next()).await {
            Ok(Some(event)) if event["type"] == "DELETED" => self.remember(None),
            Ok(Some(mut event)) if event["object"]["kind"] == "ConfigMap" => {
                self.remember(Some(event["object"].take()))
            }
            Ok(_) => return Err(StoreError::new(format!("{:?} has ended the watch", self.api), false)),
            Err(_) => {
                let entries = self.get().await?;
                // The watch is late or broken. Its pending events would be older than this read.
                if entries.version != watch.version {
                    watch.events = self.api.watch(self.object()).await?;
                }
                entries
            }
        };
        watch.version = entries.version;
        Ok(self.listing(&entries))
    }

    async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, StoreError> {
        let random = nonzero_u64().map_err(|error| StoreError::new(error.to_string(), false))?;
        // Twice the TTL keeps the members listed while the API server is slow.
        let lease = (random >> 1).cast_signed();
        let ttl = (2 * ttl).as_millis().try_into().unwrap_or(i64::MAX / 2);
        loop {
            let entries = self.get().await?;
            let now = self.api.now();
            // The API server then stops recording an owner for each entry, which would slow down every write.
            let untrack = json!({"op": "add", "path": "/metadata/managedFields", "value": [{}]});
            let operations = [
                entries.expiration(now),
                entries.pruning(),
                entries.protection(),
                entries.renewal(lease, now, ttl),
                vec![untrack],
            ]
            .concat();
            let is_granted = match entries.initialization() {
                Some(_) => self.patch_empty(operations).await?,
                None => self.patch(operations).await?,
            };
            if is_granted {
                return Ok(*self.state().lease.insert(lease));
            }
        }
    }

    async fn renew_lease(&self, lease: LeaseId) -> Result<bool, StoreError> {
        // A lease that has expired during an outage is renewed, unless a member has deleted it with its keys.
        let entries = self.get().await?;
        let Some((_, ttl)) = entries.lease(lease) else { return Ok(false) };
        self.patch(entries.renewal(lease, self.api.now(), ttl)).await
    }
}
