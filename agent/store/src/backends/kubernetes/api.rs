//! Requests for named objects in one namespace.

use super::access::{self, Credentials};
use crate::backend::StoreError;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, DATE, USER_AGENT};
use hyper::{Method, Request};
use primacy_member::http::{self, Pool};
use primacy_member::settings::Kubernetes;
use serde_json::{Value, json};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// An object, by the plural name of its resource and its own name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Object<'a>(pub &'static str, pub &'a str);

/// A request that changes an object.
pub(super) enum Patch {
    /// Server-side apply. Unlike `POST`, it can create an object with a right that is limited to its name.
    Apply(Value),
    /// A JSON merge patch. With `metadata.resourceVersion`, it is conditional.
    Merge(Value),
    /// A JSON patch, whose `test` operations are conditions.
    Operations(Vec<Value>),
    /// Deletes the object if it has this UID.
    Delete(String),
}

/// A client for the API server. Clones share the connections.
#[derive(Clone)]
pub(super) struct Api {
    pool: Pool,
    credentials: Arc<Credentials>,
    pub namespace: String,
    /// The milliseconds by which the API server's clock is ahead of this host's.
    skew: Arc<AtomicI64>,
}

/// The events of a watch, one on each line.
pub(super) struct Events {
    body: Incoming,
    received: Vec<u8>,
}

impl fmt::Debug for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the Kubernetes API at {}", self.endpoint())
    }
}

/// The JSON pointer to an entry of the mapping at `parent`.
pub(super) fn pointer(parent: &str, name: &str) -> String {
    format!("{parent}/{}", name.replace('~', "~0").replace('/', "~1"))
}

impl Api {
    pub(super) fn new(settings: &Kubernetes) -> Result<Api, StoreError> {
        let (pool, credentials) =
            access::find(settings).map_err(|why| StoreError::lasting(format!("{why:#}")))?;
        Ok(Api {
            pool,
            credentials: Arc::new(credentials),
            namespace: settings.namespace.clone(),
            skew: Arc::default(),
        })
    }

    pub(super) fn reconnect(&self) -> Api {
        Api { pool: self.pool.reconnect(), ..self.clone() }
    }

    pub(super) fn endpoint(&self) -> String {
        self.pool.endpoint().address.to_string()
    }

    /// The time on the API server's clock, in milliseconds since 1970. All members agree on it to about a second.
    pub(super) fn now(&self) -> i64 {
        jiff::Timestamp::now().as_millisecond() + self.skew.load(Ordering::Relaxed)
    }

    /// Corrects [`now`](Self::now) as little as a `Date` header requires, which names a second between `sent` and now.
    fn note_date(&self, date: &str, sent: i64) {
        let Ok(date) = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date) else { return };
        let behind = date.as_millisecond() - self.now();
        let ahead = sent - date.as_millisecond() - 1_000;
        self.skew.fetch_add(behind.max(0) - ahead.max(0), Ordering::Relaxed);
    }

    fn collection(&self, resource: &str) -> String {
        let group = match resource {
            "endpointslices" => "apis/discovery.k8s.io/v1",
            "statefulsets" => "apis/apps/v1",
            "nodes" => return "/api/v1/nodes".to_owned(),
            _ => "api/v1",
        };
        format!("/{group}/namespaces/{}/{resource}", self.namespace)
    }

    fn authorization(&self) -> Result<Option<String>, StoreError> {
        self.credentials.authorization().map_err(StoreError::lasting)
    }

    fn unreachable(&self, error: &http::Error) -> StoreError {
        StoreError::new(format!("{self:?}: {error}"), matches!(error, http::Error::Unknown(_)))
    }

    /// A linearizable read. `None` if the object does not exist.
    pub(super) async fn get(&self, object: Object<'_>) -> Result<Option<Value>, StoreError> {
        self.send(object, None).await
    }

    /// Returns the changed object; `None` if it does not exist, or a condition does not hold.
    pub(super) async fn patch(&self, object: Object<'_>, patch: Patch) -> Result<Option<Value>, StoreError> {
        self.send(object, Some(patch)).await
    }

    async fn send(&self, object: Object<'_>, patch: Option<Patch>) -> Result<Option<Value>, StoreError> {
        let (rights, kind, options, body) = match patch {
            None => ("get", None, "", None),
            Some(Patch::Apply(body)) => (
                "create and patch",
                Some((Method::PATCH, "apply-patch+yaml")),
                "?fieldManager=primacy&force=true",
                Some(body),
            ),
            Some(Patch::Merge(body)) => ("patch", Some((Method::PATCH, "merge-patch+json")), "", Some(body)),
            Some(Patch::Operations(body)) => {
                ("patch", Some((Method::PATCH, "json-patch+json")), "", Some(body.into()))
            }
            Some(Patch::Delete(uid)) => {
                ("delete", Some((Method::DELETE, "json")), "", Some(json!({"preconditions": {"uid": uid}})))
            }
        };
        let uri = format!("{}/{}{options}", self.collection(object.0), object.1);
        let mut request =
            Request::get(uri).header(USER_AGENT, concat!("primacy/", env!("CARGO_PKG_VERSION")));
        if let Some((method, kind)) = kind {
            request = request.method(method).header(CONTENT_TYPE, format!("application/{kind}"));
        }
        if let Some(authorization) = self.authorization()? {
            request = request.header(AUTHORIZATION, authorization);
        }
        let sent = jiff::Timestamp::now().as_millisecond();
        let response =
            self.pool.exchange(request, body.map(|body| body.to_string()).unwrap_or_default()).await;
        let response = response.map_err(|error| self.unreachable(&error))?;
        if let Some(Ok(date)) = response.headers().get(DATE).map(|date| date.to_str()) {
            self.note_date(date, sent + self.skew.load(Ordering::Relaxed));
        }
        let code = response.status().as_u16();
        let body = serde_json::from_str(response.body()).unwrap_or(Value::Null);
        // A failed `test` has the status of an invalid object, but names no field.
        let names_field =
            body["details"]["causes"][0]["field"].as_str().is_some_and(|field| !field.is_empty());
        match code {
            200 | 201 if body["metadata"]["name"] == object.1 => Ok(Some(body)),
            404 | 409 | 422 if body["kind"] == "Status" && options.is_empty() && !names_field => Ok(None),
            _ => Err(self.failure(code, &body, rights, object)),
        }
    }

    /// Describes a response with the status `code` to a request that needs `rights`.
    fn failure(
        &self,
        code: u16,
        body: &Value,
        rights: &str,
        Object(resource, name): Object<'_>,
    ) -> StoreError {
        let text: String = body["message"].as_str().unwrap_or("no explanation").chars().take(400).collect();
        let described = format!("{self:?}: {text} (status {code})");
        match code {
            401 => StoreError::lasting(match &self.credentials.token_file {
                Some(file) => format!(
                    "Kubernetes rejects the token in {}, which has expired or whose service account was deleted; renew it, \
                     or delete this pod to get a new one",
                    file.display()
                ),
                None => "Kubernetes rejects the credentials in the kubeconfig file; renew them".to_owned(),
            }),
            403 if text.contains(" cannot ") => StoreError::lasting(format!(
                "{text}; bind a Role that allows {rights} on {resource}/{name}, as `helm upgrade` does, or correct \
                 kubernetes.namespace"
            )),
            429 => StoreError::new(
                format!(
                    "{self:?} throttles requests; reduce its load, or give this service account a FlowSchema of its own"
                ),
                false,
            ),
            500.. => StoreError::new(described, true),
            _ if body["kind"] == "Status" => StoreError::lasting(described),
            _ => StoreError::lasting(format!(
                "{} does not answer like the Kubernetes API (status {code}); correct the address of the server",
                self.endpoint()
            )),
        }
    }

    /// Opens a watch. Its first event has the present state of the object, if that exists.
    pub(super) async fn watch(&self, object: Object<'_>) -> Result<Events, StoreError> {
        let path =
            format!("{}?watch=true&fieldSelector=metadata.name%3D{}", self.collection(object.0), object.1);
        let authorization = self.authorization()?;
        let open =
            async { self.pool.take().await?.send(Method::GET, &path, authorization.as_deref(), "").await };
        let response = open.await.map_err(|error| self.unreachable(&error))?;
        let code = response.status().as_u16();
        let mut events = Events { body: response.into_body(), received: Vec::new() };
        if code == 200 {
            return Ok(events);
        }
        Err(self.failure(code, &events.next().await.unwrap_or_default(), "watch", object))
    }
}

impl Events {
    /// `None` at the end of the watch. It is cancel safe.
    pub(super) async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
                return serde_json::from_slice(self.received.drain(..=end).as_slice()).ok();
            }
            self.received.extend(self.body.frame().await?.ok()?.into_data().unwrap_or_default());
        }
    }
}
