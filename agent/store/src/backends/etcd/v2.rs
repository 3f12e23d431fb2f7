//! Reads a Patroni cluster in etcd's v2 keyspace.
//!
//! With an `etcd` section Patroni uses API v2, whose keys are invisible through API v3. To the agent such a cluster looks like no
//! cluster, and it would bootstrap a second one under the same name.

use anyhow::{Context, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::FutureExt;
use primacy_member::host::clock::now;
use primacy_member::http::Connection;
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::settings::{Settings, StoreSettings};
use serde::Deserialize;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinHandle;

const TIMEOUT: Duration = Duration::from_secs(7);
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Access to the v2 API.
#[derive(Clone, Debug)]
struct Keyspace(StoreSettings);

/// A key or a directory.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Node {
    key: String,
    value: Option<String>,
    nodes: Vec<Node>,
}

impl Node {
    /// Whether any key exists at or below this node. Directories do not count, because they remain after
    /// their keys have expired.
    fn has_keys(&self) -> bool {
        self.value.is_some() || self.nodes.iter().any(Node::has_keys)
    }

    /// Adds the values at and below this node to `found`, by their full key.
    fn collect(self, found: &mut BTreeMap<String, String>) {
        found.extend(self.value.map(|value| (self.key, value)));
        self.nodes.into_iter().for_each(|node| node.collect(found));
    }
}

/// The keys that Patroni has in the v2 keyspace, by their name below the cluster's prefix. Returns `None` if there are
/// none, or if Patroni would use API v3 with these settings.
///
/// # Errors
/// If no etcd member answers.
pub(crate) async fn read_v2_keys(settings: &Settings) -> Result<Option<BTreeMap<String, String>>, String> {
    let Some(keyspace) = Keyspace::of(settings) else { return Ok(None) };
    let Some(cluster) = keyspace.find(&settings.prefix).await? else { return Ok(None) };
    let mut found = BTreeMap::new();
    cluster.collect(&mut found);
    let relative =
        |(key, value): (String, String)| Some((key.strip_prefix(&settings.prefix)?.to_owned(), value));
    Ok(Some(found.into_iter().filter_map(relative).collect()))
}

impl Keyspace {
    /// Returns `None` unless Patroni would use API v2 with these settings.
    fn of(settings: &Settings) -> Option<Keyspace> {
        // Without endpoints, each check fails.
        let store = || super::srv::resolve(&settings.store, &settings.postgres.run_dir());
        settings.store.patroni_uses_v2.then(|| Keyspace(store().unwrap_or_else(|_| settings.store.clone())))
    }

    /// The cluster below `prefix`; `None` if there is none, or API v2 is disabled. Fails if no member answers.
    async fn find(&self, prefix: &str) -> Result<Option<Node>, String> {
        let asked = self.0.endpoints.iter().map(async |endpoint| {
            let answer = tokio::time::timeout(TIMEOUT, self.get(endpoint, prefix)).await;
            answer.unwrap_or_else(|late| Err(late.into())).with_context(|| endpoint.clone())
        });
        // Each etcd member enables API v2 separately, so the cluster exists if any member reports it.
        let mut failures = Vec::new();
        let mut absent = false;
        for answer in futures_util::future::join_all(asked).await {
            match answer {
                Ok(node) if node.has_keys() => return Ok(Some(node)),
                Ok(_) => absent = true,
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
        if absent {
            return Ok(None);
        }
        Err(format!(
            "could not check etcd's v2 keyspace for a Patroni cluster ({}); if there is none, rename the section etcd to etcd3",
            failures.join("; ")
        ))
    }

    async fn get(&self, endpoint: &str, prefix: &str) -> anyhow::Result<Node> {
        let path: Vec<_> = prefix
            .split('/')
            .map(|part| {
                percent_encoding::utf8_percent_encode(part, percent_encoding::NON_ALPHANUMERIC).to_string()
            })
            .collect();
        let path = format!("/v2/keys{}?recursive=true&quorum=true", path.join("/"));
        let credentials = self.0.user.as_ref().map(|user| format!("{}:{}", user.name, user.password.0));
        let authorization =
            credentials.map(|credentials| format!("Basic {}", BASE64_STANDARD.encode(credentials)));
        let connection = Connection::open(self.0.v2_tls.as_ref(), &endpoint.parse()?).await?;
        match connection.fetch(hyper::Method::GET, &path, authorization.as_deref(), "").await? {
            (200, body) => Ok(Node::deserialize(&serde_json::from_str::<serde_json::Value>(&body)?["node"])?),
            (404, _) => Ok(Node::default()),
            (status, _) => bail!("HTTP status {status}"),
        }
    }
}

/// Holds back a bootstrap until the v2 keyspace is known to have no such cluster.
pub(crate) struct BootstrapCheck {
    keyspace: Keyspace,
    prefix: String,
    task: RefCell<Option<JoinHandle<Result<(), String>>>>,
    errors: LogRateLimiter,
}

impl BootstrapCheck {
    /// Returns `None` if these settings need no check.
    pub(crate) fn new(settings: &Settings) -> Option<BootstrapCheck> {
        let keyspace = Keyspace::of(settings)?;
        let prefix = settings.prefix.clone();
        Some(BootstrapCheck { keyspace, prefix, task: RefCell::default(), errors: LogRateLimiter::default() })
    }

    /// Starts a check, or takes its result. Polling is enough, because the core retries its bootstrap transaction.
    pub(crate) fn has_passed(&self) -> bool {
        let mut task = self.task.borrow_mut();
        let running = task
            .get_or_insert_with(|| tokio::spawn(check_absent(self.keyspace.clone(), self.prefix.clone())));
        let Some(result) = running.now_or_never() else { return false };
        *task = None;
        let Err(why) = result.unwrap_or_else(|error| Err(error.to_string())) else { return true };
        if self.errors.is_due(now(), &why).is_some() {
            tracing::error!("not bootstrapping: {why}");
        }
        false
    }
}

async fn check_absent(keyspace: Keyspace, prefix: String) -> Result<(), String> {
    let why = match keyspace.find(&prefix).await {
        Ok(None) => return Ok(()),
        Ok(Some(_)) => format!(
            "Patroni keeps this cluster in etcd's v2 keyspace ({prefix}); migrate it with `primacy adopt`, or use \
             another scope"
        ),
        Err(why) => why,
    };
    tokio::time::sleep(RETRY_DELAY).await;
    Err(why)
}
