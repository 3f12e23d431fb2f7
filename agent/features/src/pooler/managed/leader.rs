//! Keeps one `GET /pooler` waiting at the leader's agent.

use super::state::State;
use crate::pooler::protocol::{PATH, PoolerAnswer, PoolerReport};
use crate::routing::discovery::Port;
use crate::routing::sources::connect;
use hyper::{Request, StatusCode, header};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use primacy_core::policy::pooler::Route;
use primacy_core::policy::routing::LONGEST_WAIT;
use primacy_member::host::clock::{duration, now};
use primacy_member::http::Connection;
use primacy_member::settings::{Endpoint, ProxyPorts};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How much longer than [`LONGEST_WAIT`] an answer may take.
const ANSWER_MARGIN: Duration = Duration::from_secs(4);

/// The delay after a failed request.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The time between two requests during a drain, and while PgBouncer starts.
const SHORT_INTERVAL: Duration = Duration::from_millis(50);

/// The least time between two requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(1);

/// Tells the task that pauses PgBouncer about each change of the route.
pub(super) async fn follow_route(state: &State) -> Infallible {
    let mut destinations = state.destinations.clone();
    loop {
        update_leader(state);
        if destinations.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

fn update_leader(state: &State) {
    let destinations = state.destinations.borrow();
    let servers = state.placement.port.servers(&destinations);
    let route =
        Route { epoch: destinations.epoch, is_open: !servers.open.is_empty(), is_held: destinations.is_held };
    // The shutdown of the primary does not concern sessions on the standbys.
    let is_on_primary = servers.open.iter().all(|server| destinations.read_write.keep.contains(server));
    let announcement = state.announcement.borrow().filter(|_| is_on_primary);
    let before = *state.control.member.borrow();
    state.control.set_member(before.following_route(route, announcement.as_ref(), now()));
}

/// Asks whichever member the router knows as the leader.
pub(super) async fn follow(state: &State) -> Infallible {
    let mut destinations = state.destinations.clone();
    // Without a key, the requests only report why there is none.
    drop(timeout(RETRY_DELAY, state.key.subscribe().wait_for(Option::is_some)).await);
    loop {
        let agent = destinations.borrow_and_update().leader_agent.clone();
        let ask = async {
            match &agent {
                Some(endpoint) => follow_agent(state, endpoint).await,
                None => std::future::pending().await,
            }
        };
        let is_replaced = async { destinations.wait_for(|it| it.leader_agent != agent).await.is_ok() };
        tokio::select! {
            never = ask => return never,
            true = is_replaced => {}
        }
    }
}

async fn follow_agent(state: &State, endpoint: &Endpoint) -> Infallible {
    let mut logged = String::new();
    loop {
        let mut has_answered = false;
        let Err(error) = follow_connection(state, endpoint, &mut has_answered).await;
        // An agent closes old connections in normal operation.
        if has_answered {
            logged.clear();
            continue;
        }
        state.health.send_modify(|health| health.is_ignored = true);
        state.announcement.send_replace(None);
        update_leader(state);
        if error != logged {
            tracing::warn!(
                "pooler: gets no roles and no announcements from the agent at {endpoint}: {error}"
            );
            logged = error;
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn follow_connection(
    state: &State,
    endpoint: &Endpoint,
    has_answered: &mut bool,
) -> Result<Infallible, String> {
    let mut connection = connect(endpoint, &state.live).await?;
    let mut seen = String::new();
    loop {
        let answer = ask(state, &mut connection, &seen).await?;
        *has_answered = true;
        let drain = answer.announcement.drain;
        seen.clone_from(&answer.version);
        apply(state, answer);
        match drain.filter(|request| request.id != report(state).drained) {
            // A request that waits at the leader could not carry the result.
            Some(request) => {
                let mut reports = state.control.poolers.pgbouncer.reports.subscribe();
                let done = reports.wait_for(|all| all.instances.values().any(|it| it.drained == request.id));
                drop(timeout(SHORT_INTERVAL, done).await);
                seen.clear();
            }
            // A drain waits only for a pooler that has reported its start.
            None if is_starting(state) => {
                sleep(SHORT_INTERVAL).await;
                seen.clear();
            }
            None => sleep(REQUEST_INTERVAL).await,
        }
    }
}

fn is_starting(state: &State) -> bool {
    let report = report(state);
    !report.roles.is_empty() && !report.is_running && !report.is_stopping
}

fn apply(state: &State, answer: PoolerAnswer) {
    state.health.send_modify(|health| health.is_ignored = false);
    let mut renewal = answer.renewal;
    if renewal.reconnect == 0 {
        renewal.reconnect = state.renewal.borrow().reconnect;
    }
    state.renewal.send_if_modified(|known| std::mem::replace(known, renewal.clone()) != renewal);
    if let Some(roles) = answer.roles {
        state.roles.send_replace(Some(Arc::new(roles)));
    }
    state.ended.send_replace(answer.ended);
    state.announcement.send_replace(Some(answer.announcement));
    update_leader(state);
    let poolers = &state.control.poolers;
    let known = *poolers.pgbouncer.requests.borrow();
    if let Some(request) = answer.announcement.drain.filter(|request| request.id != known) {
        poolers.announce(request);
        poolers.pgbouncer.requests.send_replace(request.id);
    }
}

async fn ask(state: &State, connection: &mut Connection, seen: &str) -> Result<PoolerAnswer, String> {
    let report = serde_json::json!(report(state)).to_string();
    let path = format!("{PATH}?seen={seen}&pooler={}", utf8_percent_encode(&report, NON_ALPHANUMERIC));
    let key = state.key.borrow().clone();
    let request = Request::get(path)
        .header(header::AUTHORIZATION, format!("Bearer {}", key.as_deref().unwrap_or_default()));
    let response =
        timeout(duration(LONGEST_WAIT) + ANSWER_MARGIN, connection.exchange(request, String::new())).await;
    let response = response.map_err(|_| "no response".to_owned())?.map_err(|error| error.to_string())?;
    if key.is_none() {
        return Err("proxy.pooler.key_file has not been read".to_owned());
    }
    if response.status() == StatusCode::FORBIDDEN {
        return Err(format!(
            "{}; see \"Rotation\" in /usr/share/primacy/docs/operations/pooler.md",
            response.body()
        ));
    }
    // The parser's message could quote a verifier.
    let answer = serde_json::from_str::<PoolerAnswer>(response.body()).ok();
    answer
        .filter(|answer| !answer.version.is_empty())
        .ok_or_else(|| format!("its answer has HTTP status {}; see its log", response.status().as_u16()))
}

fn report(state: &State) -> PoolerReport {
    let settings = state.settings.borrow();
    let health = state.health.borrow();
    let poolers = &state.control.poolers;
    let task = poolers.pgbouncer.reports.borrow().instances.values().next().cloned().unwrap_or_default();
    let open = poolers.open.borrow();
    let mut report = PoolerReport {
        id: state.id,
        name: ProxyPorts { read_write: Some(state.placement.listen.clone()), ..ProxyPorts::default() }.name(),
        ..PoolerReport::default()
    };
    report.problem.clone_from(&health.problem);
    report.is_stopping = *state.is_stopping.borrow();
    report.is_running = task.is_reachable && !report.is_stopping;
    report.is_paused = task.is_paused;
    report.drain_timeout_seconds = duration(settings.options.drain_timeout).as_secs();
    report.drained = task.drained;
    if open.request == task.drained {
        report.open = open.pids.iter().copied().take(PoolerReport::ENTRIES_MAX).collect();
    }
    report.roles = state.roles.borrow().as_ref().map(|roles| roles.digest.clone()).unwrap_or_default();
    report.pools = health.pools.iter().take(PoolerReport::ENTRIES_MAX).cloned().collect();
    report.version =
        state.program.borrow().as_ref().map(|program| program.version.to_string()).unwrap_or_default();
    report.is_read_only = state.placement.port == Port::ReadOnly;
    report.is_replaced = *state.own.is_replaced.borrow();
    report.reconnected = health.reconnected;
    // The leader knows only its own server processes.
    if !report.is_read_only {
        report.stalled = health.stalled.iter().copied().take(PoolerReport::ENTRIES_MAX).collect();
    }
    report
}
