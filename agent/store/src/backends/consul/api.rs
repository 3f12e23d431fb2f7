//! Requests to the HTTP API of a Consul agent.

use crate::backend::StoreError;
use hyper::{Method, Request, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use primacy_member::http::{self, Pool};
use primacy_member::settings::{Consul, Endpoint, StoreSettings};
use primacy_tls::Secret;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_');

/// A client for one agent. Clones share the connections and the token.
#[derive(Clone)]
pub(super) struct Api {
    pool: Pool,
    datacenter: Option<String>,
    token: Arc<Mutex<Option<Secret>>>,
}

impl fmt::Debug for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Consul at {}", self.pool.endpoint())
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Escapes `text` for a URL.
pub(super) fn escape(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

impl Api {
    pub(super) fn new(store: &StoreSettings, consul: &Consul) -> Api {
        let endpoint: Endpoint =
            store.endpoints[0].parse().expect("the configuration has checked the address");
        Api {
            pool: Pool::new(endpoint, store.tls.clone()),
            datacenter: consul.datacenter.clone(),
            token: Arc::new(Mutex::new(consul.token.clone())),
        }
    }

    pub(super) fn reconnect(&self) -> Api {
        Api { pool: self.pool.reconnect(), ..self.clone() }
    }

    pub(super) fn endpoint(&self) -> String {
        self.pool.endpoint().address.to_string()
    }

    pub(crate) fn set_token(&self, token: Option<Secret>) {
        *lock(&self.token) = token;
    }

    /// Sends a request for `/v1/PATH`. The response may have any status.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<Response<String>, StoreError> {
        let mut uri = format!("/v1/{path}");
        if let Some(datacenter) = &self.datacenter {
            uri += &format!("{}dc={}", if path.contains('?') { '&' } else { '?' }, escape(datacenter));
        }
        let mut request = Request::builder().method(method).uri(uri);
        if let Some(Secret(token)) = &*lock(&self.token) {
            request = request.header("X-Consul-Token", token);
        }
        let failed = |error: http::Error| {
            StoreError::new(format!("{self:?}: {error}"), matches!(error, http::Error::Unknown(_)))
        };
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.pool.exchange(request, body).await.map_err(failed)
    }

    /// Sends a request that must succeed, and decodes its response. `rule` is the ACL rule that it needs.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &Value,
        rule: &str,
    ) -> Result<T, StoreError> {
        self.decode(&self.send(method, path, body).await?, rule)
    }

    /// Decodes a successful response, or else describes the failure. An empty body is `null`.
    pub(super) fn decode<T: DeserializeOwned>(
        &self,
        response: &Response<String>,
        rule: &str,
    ) -> Result<T, StoreError> {
        let body = response.body().trim();
        if !response.status().is_success() {
            return Err(self.failure(response.status().as_u16(), body, rule));
        }
        serde_json::from_str(if body.is_empty() { "null" } else { body }).map_err(|_| self.not_consul())
    }

    pub(crate) fn not_consul(&self) -> StoreError {
        StoreError::lasting(format!(
            "{} does not answer like Consul's HTTP API; correct consul.host",
            self.pool.endpoint()
        ))
    }

    /// Describes a response with the status `code`.
    pub(super) fn failure(&self, code: u16, text: &str, rule: &str) -> StoreError {
        let text: String = text.chars().take(300).collect();
        if text.contains("ACL not found") {
            return StoreError::lasting(
                "Consul does not know the ACL token, which may have expired or been deleted; set a valid consul.token and \
                 reload the agent with systemctl or SIGHUP"
                    .to_owned(),
            );
        }
        if text.contains("Permission denied") {
            return StoreError::lasting(format!(
                "Consul denies permission; set consul.token to an ACL token whose policy has {rule} {{ policy = \"write\" }}"
            ));
        }
        if text.contains("HTTP request to an HTTPS server") {
            return StoreError::lasting(format!("{self:?} expects TLS; set consul.scheme to https"));
        }
        let message = format!("{self:?}: {text} (status {code})");
        match code {
            429 => StoreError::new(message, false),
            400..500 => StoreError::lasting(message),
            _ => StoreError::new(message, true),
        }
    }

    /// Applies `operations` atomically. Returns the index and the error of each one that has prevented that.
    pub(super) async fn transact(
        &self,
        operations: Vec<Value>,
        rule: &str,
    ) -> Result<Vec<(usize, String)>, StoreError> {
        let response = self.send(Method::PUT, "txn", &operations.into()).await?;
        if response.status() != 409 {
            return self.decode(&response, rule).map(|_: Value| Vec::new());
        }
        let body: Value = serde_json::from_str(response.body()).map_err(|_| self.not_consul())?;
        let error = |error: &Value| {
            Some((error["OpIndex"].as_u64()?.try_into().ok()?, error["What"].as_str()?.to_owned()))
        };
        let errors: Vec<_> = body["Errors"].as_array().into_iter().flatten().filter_map(error).collect();
        match errors.iter().find(|(_, text)| text.contains("Permission denied")) {
            Some((_, text)) => Err(self.failure(403, text, rule)),
            None if errors.is_empty() => Err(self.not_consul()),
            None => Ok(errors),
        }
    }
}
