//! The [`Native`] operations on Consul's key-value store. A lease is a session.

use super::api::{Api, escape, lock};
use crate::backend::{Cause, LeaseId, Server, StoreError, Write};
use crate::backends::document::{self, Listing, Native, Node};
use crate::paths::Paths;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper::Method;
use primacy_member::settings::{Consul, Settings};
use primacy_tls::Secret;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::timeout;

/// The shortest TTL of a session with Consul's default `session_ttl_min`, and the longest.
const SESSION_TTL_SECONDS: (u64, u64) = (10, 86_400);

const SESSION_RULE: &str = "session_prefix \"\"";

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The keys of one cluster.
#[derive(Clone, Debug)]
pub struct ConsulKeys {
    pub(super) api: Api,
    pub(super) paths: Paths,
    /// The request for a session, without its TTL.
    session_request: Value,
    /// The ID of the last session.
    session: Arc<Mutex<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Pair {
    key: String,
    value: Option<String>,
    modify_index: i64,
    session: Option<String>,
}

/// A session's ID is a random UUID, so its first digits identify it.
fn lease_of(session: &str) -> LeaseId {
    session.chars().filter_map(|c| c.to_digit(16)).take(15).fold(0, |id, digit| id << 4 | i64::from(digit))
}

/// Consul's keys have no leading slash.
fn relative(key: &str) -> &str {
    key.trim_start_matches('/')
}

/// The operation that fails a transaction unless `key` is as in `base`.
pub(super) fn unchanged(base: &Listing, key: &str) -> Value {
    match base.get(key) {
        Some(node) => json!({"KV": {"Verb": "check-index", "Key": relative(key), "Index": node.version}}),
        None => json!({"KV": {"Verb": "check-not-exists", "Key": relative(key)}}),
    }
}

impl ConsulKeys {
    pub(crate) fn new(settings: &Settings, consul: &Consul) -> ConsulKeys {
        let session_request = json!({
            "Name": format!("{}-{}", settings.scope, settings.name),
            // A failing health check must not hide a member that works.
            "Checks": [],
            "Behavior": "delete",
            // No decision depends on these locks, so a successor need not wait for one.
            "LockDelay": "1ms",
        });
        let paths = Paths { prefix: settings.prefix.clone() };
        ConsulKeys { api: Api::new(&settings.store, consul), paths, session_request, session: Arc::default() }
    }

    pub(crate) fn set_token(&self, token: Option<Secret>) {
        self.api.set_token(token);
    }

    fn rule(&self) -> String {
        format!("key_prefix \"{}\"", relative(&self.paths.prefix))
    }

    /// Reads all keys with these options, and returns them with the index for a blocking query.
    async fn list(&self, options: &str) -> Result<(u64, Listing), StoreError> {
        let path = format!("kv/{}?recurse{options}", escape(relative(&self.paths.prefix)));
        let response = self.api.send(Method::GET, &path, &Value::Null).await?;
        let pairs: Vec<Pair> =
            if response.status() == 404 { Vec::new() } else { self.api.decode(&response, &self.rule())? };
        let index = response.headers().get("X-Consul-Index").and_then(|it| it.to_str().ok()?.parse().ok());
        let node = |pair: Pair| {
            let value = BASE64_STANDARD.decode(pair.value.unwrap_or_default()).ok()?;
            let lease = pair.session.filter(|id| !id.is_empty()).as_deref().map(lease_of);
            Some((
                format!("/{}", pair.key),
                Node { value, revision: pair.modify_index, version: pair.modify_index, lease },
            ))
        };
        let listing: Option<Listing> = pairs.into_iter().map(node).collect();
        let (index, listing) = index.zip(listing).ok_or_else(|| self.api.not_consul())?;
        let document = document::key(&self.paths);
        if !listing.contains_key(&document) {
            // A listing omits the keys that the token may not read, and would look like a store that has lost its data.
            let path = format!("kv/{}?consistent", escape(relative(&document)));
            let response = self.api.send(Method::GET, &path, &Value::Null).await?;
            if response.status() != 404 {
                let _: Value = self.api.decode(&response, &self.rule())?;
                return Err(StoreError::new(format!("Consul did not list {document}"), false));
            }
        }
        Ok((index, listing))
    }

    fn session_of(&self, lease: LeaseId) -> Option<String> {
        Some(lock(&self.session).clone()).filter(|session| lease_of(session) == lease)
    }

    fn operations(&self, write: &Write) -> Result<Vec<Value>, StoreError> {
        let operation = |verb: &str, key: &str| json!({"KV": {"Verb": verb, "Key": relative(key)}});
        let with_value = |verb: &str, key: &str, value: &[u8]| {
            let mut operation = operation(verb, key);
            operation["KV"]["Value"] = BASE64_STANDARD.encode(value).into();
            operation
        };
        Ok(match write {
            Write::Put(key, value) => vec![with_value("set", key, value)],
            Write::PutExpiring(key, value, lease) => {
                let mut acquire = with_value("lock", key, value);
                acquire["KV"]["Session"] = self.session_of(*lease).ok_or_else(session_expired)?.into();
                // Another session may hold the key.
                vec![operation("delete", key), acquire]
            }
            Write::Delete(key) => vec![operation("delete", key)],
            Write::DeletePrefix(prefix) => vec![operation("delete-tree", prefix)],
        })
    }

    async fn create_session(&self, ttl: &str) -> Result<Value, StoreError> {
        let mut request = self.session_request.clone();
        request["TTL"] = ttl.into();
        self.api.call(Method::PUT, "session/create", &request, SESSION_RULE).await
    }

    /// The servers according to autopilot, which needs the rule `operator = "read"`.
    async fn autopilot_servers(&self) -> Option<Vec<Server>> {
        // The status is 429 if a server is unhealthy.
        let response = self.api.send(Method::GET, "operator/autopilot/health", &Value::Null).await.ok()?;
        let health: Value = serde_json::from_str(response.body()).ok()?;
        let server = |server: &Value| Server {
            name: server["Name"].as_str().unwrap_or_default().to_owned(),
            is_leader: server["Leader"] == true,
            is_learner: server["Voter"] == false,
            answers: server["SerfStatus"] == "alive",
            has_leader: server["Healthy"] == true,
            alarms: Vec::new(),
        };
        Some(health["Servers"].as_array().filter(|servers| !servers.is_empty())?.iter().map(server).collect())
    }
}

fn session_expired() -> StoreError {
    StoreError::because(Cause::LeaseExpired, "the Consul session has expired".to_owned())
}

impl Native for ConsulKeys {
    /// The index of the last response.
    type Watch = u64;

    fn reconnect(&self) -> ConsulKeys {
        ConsulKeys { api: self.api.reconnect(), ..self.clone() }
    }

    fn endpoint(&self) -> String {
        self.api.endpoint()
    }

    async fn servers(&self, _: &Settings) -> Vec<Server> {
        timeout(STATUS_TIMEOUT, self.autopilot_servers()).await.ok().flatten().unwrap_or_default()
    }

    async fn read(&self, is_linearizable: bool) -> Result<Listing, StoreError> {
        Ok(self.list(if is_linearizable { "&consistent" } else { "" }).await?.1)
    }

    async fn replace(&self, base: &Listing, keys: &[String], writes: &[Write]) -> Result<bool, StoreError> {
        let mut operations: Vec<_> = keys.iter().map(|key| unchanged(base, key)).collect();
        for write in writes {
            operations.extend(self.operations(write)?);
        }
        let errors = self.api.transact(operations, &self.rule()).await?;
        match errors.iter().min() {
            None => Ok(true),
            Some((index, _)) if *index < keys.len() => Ok(false),
            Some((_, text)) if text.contains("invalid session") => Err(session_expired()),
            Some((_, text)) => Err(StoreError::new(format!("{:?}: {text}", self.api), false)),
        }
    }

    async fn watch(&self) -> Result<(u64, Listing), StoreError> {
        self.list("&consistent").await
    }

    async fn next(&self, index: &mut u64, quiet: Duration) -> Result<Listing, StoreError> {
        // An index of 0 would not block.
        let (next, listing) =
            self.list(&format!("&index={}&wait={}ms", index.max(&mut 1), quiet.as_millis())).await?;
        *index = next;
        Ok(listing)
    }

    async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, StoreError> {
        // Consul ends a session after twice its TTL.
        let seconds = ttl.as_secs().div_ceil(2).clamp(SESSION_TTL_SECONDS.0, SESSION_TTL_SECONDS.1);
        let created = match self.create_session(&format!("{seconds}s")).await {
            Ok(created) => created,
            // The message has the limits as `[MINIMUM=MAXIMUM]`.
            Err(error) => {
                match error.to_string().split_once("must be between [").and_then(|it| it.1.split_once('=')) {
                    Some((minimum, _)) => self.create_session(minimum).await?,
                    None => return Err(error),
                }
            }
        };
        let session = created["ID"].as_str().ok_or_else(|| self.api.not_consul())?;
        session.clone_into(&mut lock(&self.session));
        Ok(lease_of(session))
    }

    async fn renew_lease(&self, lease: LeaseId) -> Result<bool, StoreError> {
        let Some(session) = self.session_of(lease) else { return Ok(false) };
        let response = self.api.send(Method::PUT, &format!("session/renew/{session}"), &Value::Null).await?;
        if response.status() == 404 {
            return Ok(false);
        }
        self.api.decode(&response, SESSION_RULE).map(|_: Value| true)
    }
}
