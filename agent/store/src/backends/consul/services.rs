//! Registers this member in Consul's catalog, for DNS and for templates.
//!
//! The service `SCOPE` has an instance for each member, with Patroni's ID and role tags. Only that member's Consul agent updates
//! it, so a host that has frozen stays listed beside its successor until Consul notices. The service `SCOPE-primary` has one
//! instance, which each new primary overwrites.

use super::api::{Api, escape};
use super::keys::{ConsulKeys, unchanged};
use crate::backend::StoreError;
use crate::backends::document::{self, DocumentClient};
use crate::records::directory::Member;
use crate::records::patroni_keys::Published;
use futures_util::future::OptionFuture;
use hyper::Method;
use primacy_core::Revision;
use primacy_core::store::Key;
use primacy_member::host::clock::{duration, now};
use primacy_member::http;
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{Address, ConsulService, Endpoint, Settings, StoreKind, tags};
use primacy_tls::Secret;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The time limit for all requests of a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Registrations are repeated after this long, because Consul's agent may have lost them.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The name that Patroni derives from a scope. With a tag and Consul's domain, it fits into a DNS name.
fn service_name(scope: &str) -> String {
    let replace = |c: char| match c {
        'a'..='z' | '0'..='9' | '-' => c.to_string(),
        '.' | ' ' | '_' => "-".to_owned(),
        _ => format!("u{:04}", u32::from(c)),
    };
    scope.to_lowercase().chars().map(replace).collect::<String>().chars().take(230).collect()
}

fn instance_id(settings: &Settings) -> String {
    format!("{}/{}", settings.scope, settings.name)
}

/// What the catalog should have of this member.
#[derive(PartialEq)]
struct Wanted {
    instance: Option<Value>,
    /// The address of its PostgreSQL and the revision of its lease record, while it is the primary.
    primary: Option<(Address, Revision)>,
    token: Option<Secret>,
}

impl Wanted {
    /// `None` leaves the catalog as it is. The agent is then starting or exiting, and its PostgreSQL may still be the primary.
    fn new(settings: &Settings, published: &Published) -> Option<Wanted> {
        let (StoreKind::Consul(consul), member) = (&settings.store.kind, &published.member) else {
            return None;
        };
        let address = member.address()?;
        let token = consul.token.clone();
        let primary = match (member.state.as_str(), member.role.as_str()) {
            ("running", "primary") => Some((address.clone(), published.lease_revision?)),
            ("running", "replica" | "standby_leader") => None,
            ("running" | "unknown", _) => return None,
            _ => return Some(Wanted { instance: None, primary: None, token }),
        };
        let is_hidden =
            member.role == "replica" && settings.tags.get("noloadbalance").is_some_and(tags::is_true);
        let service = consul.service.as_ref().filter(|_| !is_hidden);
        let instance = service.map(|service| instance(settings, service, member, &address));
        Some(Wanted { instance, primary, token })
    }
}

fn instance(settings: &Settings, service: &ConsulService, member: &Member, address: &Address) -> Value {
    let role = member.role.replace('_', "-");
    let mut tags = service.tags.clone();
    tags.extend([role.clone()].into_iter().chain((role == "primary").then(|| "master".to_owned())));
    let mut check = json!({
        "HTTP": format!("{}{role}", member.api_url.trim_end_matches("patroni")),
        "Interval": format!("{}ms", service.check_interval.as_millis()),
        "DeregisterCriticalServiceAfter": format!("{}s", duration(settings.core.ttl).as_secs() * 5),
        // Otherwise a new primary would be missing until the first check.
        "Status": "passing",
    });
    if let Some(name) = &service.check_server_name {
        check["TLSServerName"] = name.as_str().into();
    }
    json!({
        "ID": instance_id(settings),
        "Name": service_name(&settings.scope),
        "Address": address.host,
        "Port": address.port,
        "Tags": tags,
        "Check": check,
    })
}

/// The registrations of one member.
struct Registrar {
    client: DocumentClient<ConsulKeys>,
    api: Api,
    live: LiveSettings,
    /// The token of the last update.
    token: Option<Secret>,
    /// The name of the service with all members.
    service: String,
    instance_id: String,
    /// The instance that Consul's agent has confirmed. It is `Null` if that may have an unknown one.
    registered: Option<Value>,
    /// This member's address, if the primary's instance may have it.
    listed_as_primary: Option<Address>,
}

impl Registrar {
    /// Whether `instance` is a standby whose check fails now. Consul removes such an instance after a while, and registering it as
    /// passing would send clients to it.
    async fn is_refusing(&self, instance: &Value) -> bool {
        let url = instance["Check"]["HTTP"].as_str().filter(|url| url.ends_with("/replica"));
        let Some(endpoint) = url.and_then(Endpoint::from_url) else { return false };
        let settings = self.live.get();
        let response = timeout(REQUEST_TIMEOUT / 2, http::get(&settings.rest, &endpoint, "/replica")).await;
        matches!(response, Ok(Ok(response)) if response.status() == 503)
    }

    async fn update_instance(&mut self, wanted: Option<&Value>) -> Result<(), StoreError> {
        let rule = format!("service_prefix \"{}\"", self.service);
        if wanted.is_none() && self.registered.is_none() {
            return Ok(());
        }
        // Consul 1.7 reports an unknown instance with status 500 in some requests, so the list is read instead.
        let all: Value = self.api.call(Method::GET, "agent/services", &Value::Null, &rule).await?;
        let exists = !all[&self.instance_id].is_null();
        if exists && wanted.is_some() && wanted == self.registered.as_ref() {
            return Ok(());
        }
        let is_refusing = OptionFuture::from(wanted.map(|it| self.is_refusing(it))).await == Some(true);
        let wanted = wanted.filter(|_| !is_refusing);
        let path = match wanted {
            Some(_) => Some("agent/service/register".to_owned()),
            None => exists.then(|| format!("agent/service/deregister/{}", escape(&self.instance_id))),
        };
        if let Some(path) = path {
            self.registered = Some(Value::Null);
            let _: Value = self.api.call(Method::PUT, &path, wanted.unwrap_or(&Value::Null), &rule).await?;
        }
        self.registered = wanted.cloned();
        // The error makes the caller try again soon.
        if is_refusing {
            Err(StoreError::new("this standby fails /replica".to_owned(), false))
        } else {
            Ok(())
        }
    }

    /// The primary's instance is on a node of its own, because an agent would remove an instance that it does not know. A
    /// primary that does not register itself still overwrites its predecessor.
    async fn update_primary(&mut self, wanted: &Wanted) -> Result<(), StoreError> {
        let may_create = wanted.instance.is_some();
        let wanted = wanted.primary.as_ref();
        let Some(own) = wanted.map(|(address, _)| address.clone()).or(self.listed_as_primary.clone()) else {
            return Ok(());
        };
        let name = format!("{}-primary", self.service);
        let rule = format!("node \"{name}\" and service_prefix \"{}\", each with", self.service);
        let node: Value = self
            .api
            .call(Method::GET, &format!("catalog/node/{name}?consistent"), &Value::Null, &rule)
            .await?;
        let listed = &node["Services"][&name];
        let is_listed = listed["Address"] == own.host && listed["Port"] == own.port;
        let operations = match wanted {
            Some((_, lease)) if !is_listed && (may_create || !listed.is_null()) => {
                let Some(base) = self.client.read_if_unchanged(&Key::Lease, *lease).await? else {
                    return Ok(());
                };
                let service = json!({"ID": name, "Service": name, "Address": own.host, "Port": own.port});
                vec![
                    unchanged(&base, &document::key(&self.client.native.paths)),
                    json!({"Node": {"Verb": "set", "Node": {"Node": name, "Address": own.host}}}),
                    json!({"Service": {"Verb": "set", "Node": name, "Service": service}}),
                ]
            }
            None if is_listed => {
                let service = json!({"ID": name, "Service": name, "ModifyIndex": listed["ModifyIndex"]});
                vec![json!({"Service": {"Verb": "delete-cas", "Node": name, "Service": service}})]
            }
            _ => Vec::new(),
        };
        self.listed_as_primary = Some(own);
        if !operations.is_empty()
            && let Some((_, reason)) = self.api.transact(operations, &rule).await?.pop()
        {
            return Err(StoreError::new(reason, false));
        }
        self.listed_as_primary.take_if(|_| wanted.is_none());
        Ok(())
    }

    async fn update(&mut self, wanted: &Wanted) -> Result<(), StoreError> {
        if self.token != wanted.token {
            // Consul's agent updates the catalog with the token of the registration, which may soon be deleted.
            self.token.clone_from(&wanted.token);
            self.api.set_token(wanted.token.clone());
            self.registered = self.registered.as_ref().map(|_| Value::Null);
        }
        let late = Err(StoreError::new(format!("{:?} did not answer in time", self.api), false));
        let instance = timeout(REQUEST_TIMEOUT, self.update_instance(wanted.instance.as_ref())).await;
        let primary = timeout(REQUEST_TIMEOUT, self.update_primary(wanted)).await;
        primary.unwrap_or(late.clone()).and(instance.unwrap_or(late))
    }
}

/// Keeps the registrations current, until the sender of `state` is dropped.
pub(crate) async fn register(
    client: DocumentClient<ConsulKeys>,
    live: LiveSettings,
    mut state: watch::Receiver<Published>,
) {
    let initial = live.get();
    let mut settings = live.subscribe();
    let is_enabled = matches!(&initial.store.kind, StoreKind::Consul(consul) if consul.service.is_some());
    let mut registrar = Registrar {
        api: client.native.api.clone(),
        client,
        live: live.clone(),
        token: None,
        service: service_name(&initial.scope),
        instance_id: instance_id(&initial),
        // An earlier agent may have left registrations.
        registered: is_enabled.then_some(Value::Null),
        listed_as_primary: is_enabled.then(|| initial.postgres.connect.clone()),
    };
    let mut applied = None;
    let mut due = Instant::now();
    let errors = LogRateLimiter::default();
    loop {
        let wanted = Wanted::new(&live.get(), &state.borrow_and_update());
        if wanted != applied || Instant::now() >= due {
            let result = OptionFuture::from(wanted.as_ref().map(|wanted| registrar.update(wanted))).await;
            let error = result.and_then(Result::err);
            let is_transient = error.as_ref().is_some_and(|error| error.cause.is_none());
            if let Some(error) = error.filter(|_| !is_transient && errors.is_due(now(), "register").is_some())
            {
                tracing::error!(
                    "the DNS names in Consul may be wrong, because this member cannot update them: {error}"
                );
            }
            applied = wanted;
            due = Instant::now() + if is_transient { RETRY_DELAY } else { REFRESH_INTERVAL };
        }
        tokio::select! {
            () = sleep_until(due) => {}
            _ = settings.changed() => {}
            changed = state.changed() => if changed.is_err() { break },
        }
    }
    let last = Wanted::new(&live.get(), &state.borrow());
    if let Some(last) = last.filter(|last| Some(last) != applied.as_ref()) {
        let _ = registrar.update(&last).await;
    }
}

async fn limited<T>(
    api: &Api,
    requests: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    let late = |_| StoreError::new(format!("{api:?} did not answer in time"), true);
    timeout(COMMAND_TIMEOUT, requests).await.map_err(late)?
}

/// Removes the check of this member's instance, so that Consul's DNS lists it while no REST API answers. The next start of Patroni or
/// the agent restores the check. Returns whether the member is listed.
///
/// # Errors
/// If Consul is unreachable or denies the request.
pub async fn hold_consul_dns(settings: &Settings) -> Result<bool, StoreError> {
    let StoreKind::Consul(consul) = &settings.store.kind else { return Ok(false) };
    let api = Api::new(&settings.store, consul);
    let id = instance_id(settings);
    let rule = format!("service_prefix \"{}\"", service_name(&settings.scope));
    let check = format!("service:{id}");
    limited(&api, async {
        let services: Value = api.call(Method::GET, "agent/services", &Value::Null, &rule).await?;
        let checks: Value = api.call(Method::GET, "agent/checks", &Value::Null, &rule).await?;
        match checks[&check]["Status"].as_str() {
            None => Ok(!services[&id].is_null()),
            Some("critical") => Ok(false),
            Some(_) => {
                let path = format!("agent/check/deregister/{}", escape(&check));
                api.call(Method::PUT, &path, &Value::Null, &rule).await.map(|_: Value| true)
            }
        }
    })
    .await
}

/// Removes the service `SCOPE-primary`, which has no check and which only Primacy updates. Returns its name if it existed.
///
/// # Errors
/// If Consul is unreachable or denies the request.
pub async fn remove_consul_primary(settings: &Settings) -> Result<Option<String>, StoreError> {
    let StoreKind::Consul(consul) = &settings.store.kind else { return Ok(None) };
    let api = Api::new(&settings.store, consul);
    let name = format!("{}-primary", service_name(&settings.scope));
    let rule = format!("node \"{name}\"");
    limited(&api, async {
        let node: Value =
            api.call(Method::GET, &format!("catalog/node/{name}?consistent"), &Value::Null, &rule).await?;
        if node["Services"][&name].is_null() {
            return Ok(None);
        }
        let _: Value = api.call(Method::PUT, "catalog/deregister", &json!({"Node": name}), &rule).await?;
        Ok(Some(name))
    })
    .await
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_scope_becomes_a_dns_label() {
        assert_eq!(super::service_name("Shop_EU.1 ä"), "shop-eu-1-u0228");
    }
}
