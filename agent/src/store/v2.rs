//! Detects a Patroni cluster in etcd's v2 keyspace.
//!
//! With an `etcd` section Patroni uses API v2, whose keys are invisible through API v3. To the agent such a cluster looks like no
//! cluster, and it would bootstrap a second one under the same name.

use super::dynamic::Section;
use crate::host::clock::now;
use crate::peer::http;
use crate::telemetry::rate_limit::LogRateLimiter;
use anyhow::{Context, anyhow, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::FutureExt;
use http_body_util::{BodyExt, Full};
use primacy_etcd::User;
use serde::Deserialize;
use std::cell::RefCell;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

const TIMEOUT: Duration = Duration::from_secs(7);
const RETRY: Duration = Duration::from_secs(2);

/// Access to the v2 API.
#[derive(Clone, Debug)]
pub struct Keyspace {
    /// As `host:port`.
    pub endpoints: Vec<String>,
    /// For HTTP/1.1.
    pub tls: Option<primacy_tls::Client>,
    /// For basic authentication.
    pub user: Option<User>,
}

/// A key or a directory.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Node {
    key: String,
    value: Option<String>,
    nodes: Vec<Node>,
}

impl Node {
    fn child(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.key.rsplit('/').next() == Some(name))
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.child(name)?.value.as_deref()
    }

    /// Directories remain when their keys have expired.
    fn has_keys(&self) -> bool {
        self.value.is_some() || self.nodes.iter().any(Node::has_keys)
    }

    /// Checks that `adopt` loses nothing of this cluster. `in_effect` is the dynamic configuration that it would use.
    ///
    /// # Errors
    /// Says what to do first.
    pub fn check_adoption(&self, system: &str, in_effect: &Section) -> Result<(), String> {
        let found = format!("Patroni keeps this cluster in etcd's v2 keyspace ({})", self.key);
        if let Some(other) = self.value("initialize").filter(|other| !["", system].contains(other)) {
            return Err(format!(
                "{found} as system {other}, but the data belong to system {system}: correct scope or postgresql.data_dir"
            ));
        }
        if ["leader", "members"].iter().any(|name| self.child(name).is_some_and(Node::has_keys)) {
            return Err(format!(
                "{found}, and members are still registered there: stop Patroni on all nodes and wait for its ttl"
            ));
        }
        let stored: Section =
            serde_json::from_str(self.value("config").unwrap_or("{}")).map_err(|error| {
                format!("{found}, and its key config is invalid ({error}): correct or remove it")
            })?;
        let lost: Section = stored
            .into_iter()
            .filter(|(key, value)| key != "pause" && in_effect.get(key) != Some(value))
            .collect();
        if lost.is_empty() {
            return Ok(());
        }
        Err(format!(
            "{found}, and its dynamic configuration would be lost. Put these settings under bootstrap.dcs, then run adopt again: {}",
            serde_json::Value::Object(lost)
        ))
    }
}

impl Keyspace {
    /// The cluster below `prefix`; `None` if there is none, or API v2 is disabled.
    ///
    /// # Errors
    /// If that cannot be determined.
    pub async fn find(&self, prefix: &str) -> Result<Option<Node>, String> {
        let asked = self.endpoints.iter().map(async |endpoint| {
            let answer = tokio::time::timeout(TIMEOUT, self.get(endpoint, prefix)).await;
            answer.unwrap_or_else(|late| Err(late.into())).with_context(|| endpoint.clone())
        });
        // The API is enabled per member, so one that has the cluster overrules the others.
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
        let sender = http::over(self.tls.as_ref(), endpoint, TcpStream::connect(endpoint).await?).await;
        let mut sender =
            sender.map_err(|(http::Error::NotSent(why) | http::Error::Unknown(why))| anyhow!(why))?;
        let path: Vec<_> = prefix
            .split('/')
            .map(|part| {
                percent_encoding::utf8_percent_encode(part, percent_encoding::NON_ALPHANUMERIC).to_string()
            })
            .collect();
        let mut request =
            hyper::Request::get(format!("/v2/keys{}?recursive=true&quorum=true", path.join("/")))
                .header("host", endpoint);
        if let Some(User { name, password }) = &self.user {
            request = request.header(
                "authorization",
                format!("Basic {}", BASE64_STANDARD.encode(format!("{name}:{password}"))),
            );
        }
        let response = sender.send_request(request.body(Full::default())?).await?;
        match response.status().as_u16() {
            200 => {
                let body: serde_json::Value =
                    serde_json::from_slice(&response.into_body().collect().await?.to_bytes())?;
                Ok(Node::deserialize(&body["node"])?)
            }
            404 => Ok(Node::default()),
            _ => bail!("HTTP status {}", response.status()),
        }
    }
}

/// Holds back a bootstrap until the v2 keyspace is known to have no such cluster.
pub(super) struct BootstrapCheck {
    keyspace: Keyspace,
    prefix: String,
    task: RefCell<Option<JoinHandle<Result<(), String>>>>,
    errors: LogRateLimiter,
}

impl BootstrapCheck {
    pub(super) fn new(keyspace: Keyspace, prefix: String) -> BootstrapCheck {
        BootstrapCheck { keyspace, prefix, task: RefCell::default(), errors: LogRateLimiter::default() }
    }

    /// Starts a check, or takes its result. The core repeats its claim for as long as it wants to bootstrap.
    pub(super) fn has_passed(&self) -> bool {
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
            "Patroni keeps this cluster in etcd's v2 keyspace ({prefix}); stop Patroni and run `primacy adopt` on its last \
             primary, or use another scope"
        ),
        Err(why) => why,
    };
    tokio::time::sleep(RETRY).await;
    Err(why)
}
