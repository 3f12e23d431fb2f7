//! The tasks that ask the store and the agents, and report to the router's task.

use crate::routing::proxies::ProxyReport;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use primacy_core::Time;
use primacy_core::policy::routing::{LONGEST_CONFIRMATION, LONGEST_WAIT};
use primacy_member::host::clock::{duration, now};
use primacy_member::host::tasks::blocking;
use primacy_member::http::{self, Connection};
use primacy_member::settings::Endpoint;
use primacy_member::settings::live::LiveSettings;
use primacy_member::status::routing::RoutingDocument;
use primacy_store::{Sighting, StoreClient};
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// How often the store is read in addition to the watch.
const REREAD_INTERVAL: Duration = Duration::from_secs(5);

/// How long the store may fail before the client is replaced, which resolves its endpoints again and accepts a rebuilt etcd.
const RECONNECT_AFTER: Duration = Duration::from_secs(10);

const STORE_RETRY_DELAY: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The first and the longest delay after a failed request to an agent.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(500));

/// The least time between two requests to one agent.
const REQUEST_INTERVAL: Duration = Duration::from_millis(2);

/// The time between two test connections to an agent.
const TEST_INTERVAL: Duration = Duration::from_secs(15);

/// The outcome of a request.
pub(super) enum Observation {
    Store(Result<Vec<Sighting>, String>),
    /// The answer of the agent at this endpoint, with the time at which the request was sent.
    Agent(Endpoint, Result<(Box<RoutingDocument>, Time), String>),
}

/// Reads and watches the store. Never ends.
pub(super) async fn follow_store(settings: LiveSettings, observations: UnboundedSender<Observation>) {
    // Sending fails only while this task is being aborted.
    let report = |result| drop(observations.send(Observation::Store(result)));
    loop {
        let current = settings.get();
        match blocking(move || StoreClient::for_command(&current)).await {
            Ok(client) => {
                let mut worked_at = Instant::now();
                while worked_at.elapsed() < RECONNECT_AFTER {
                    let next = Instant::now() + STORE_RETRY_DELAY;
                    match client.follow_lease(REREAD_INTERVAL, |sightings| report(Ok(sightings))).await {
                        Ok(()) => worked_at = Instant::now(),
                        Err(error) => report(Err(error.to_string())),
                    }
                    sleep_until(next).await;
                }
            }
            Err(error) => {
                report(Err(error));
                sleep(REREAD_INTERVAL).await;
            }
        }
    }
}

/// Keeps one request waiting at the agent at `endpoint`. Never ends.
pub(super) async fn follow_agent(
    endpoint: Endpoint,
    settings: LiveSettings,
    own: watch::Receiver<ProxyReport>,
    observations: UnboundedSender<Observation>,
) {
    let report = |result| drop(observations.send(Observation::Agent(endpoint.clone(), result)));
    let mut delay = RETRY_DELAYS.0;
    loop {
        let mut seen = String::new();
        let mut answers = 0;
        let cannot_reconnect = AtomicBool::new(false);
        let follow = async {
            let mut connection = match connect(&endpoint, &settings).await {
                Ok(connection) => connection,
                Err(error) => return error,
            };
            loop {
                let asked = now();
                let next = Instant::now() + REQUEST_INTERVAL;
                let cannot_reconnect = cannot_reconnect.load(Ordering::Relaxed);
                let own =
                    serde_json::json!(ProxyReport { cannot_reconnect, ..own.borrow().clone() }).to_string();
                match ask(&mut connection, &seen, &own, &settings.get().scope).await {
                    Ok(answer) => {
                        seen.clone_from(&answer.report.version);
                        answers += 1;
                        report(Ok((Box::new(answer), asked)));
                    }
                    Err(error) => break error,
                }
                sleep_until(next).await;
            }
        };
        let error = tokio::select! {
            error = follow => error,
            never = test_connections(&endpoint, &settings, &cannot_reconnect) => match never {},
        };
        if answers > 0 {
            // An agent closes old connections in normal operation.
            delay = RETRY_DELAYS.0;
        } else {
            report(Err(error));
        }
        sleep(delay).await;
        delay = (delay * 2).min(RETRY_DELAYS.1);
    }
}

pub(crate) async fn connect(endpoint: &Endpoint, settings: &LiveSettings) -> Result<Connection, String> {
    let settings = settings.get();
    let tls =
        if endpoint.tls { Some(blocking(move || http::tls_client(&settings.rest)).await?) } else { None };
    let opened = timeout(CONNECT_TIMEOUT, Connection::open(tls.as_ref(), endpoint)).await;
    opened
        .map_err(|_| primacy_net::timed_out(&endpoint.address.host).to_string())?
        .map_err(|error| error.to_string())
}

/// An open connection hides that a new one would fail, as it does after a change of the CA or the firewall.
async fn test_connections(
    endpoint: &Endpoint,
    settings: &LiveSettings,
    has_failed: &AtomicBool,
) -> Infallible {
    loop {
        sleep(TEST_INTERVAL).await;
        let result = connect(endpoint, settings).await;
        if let (false, Err(error)) = (has_failed.swap(result.is_err(), Ordering::Relaxed), result) {
            tracing::warn!(error, "routing: cannot open another connection to the agent at {endpoint}");
        }
    }
}

async fn ask(
    connection: &mut Connection,
    seen: &str,
    own: &str,
    scope: &str,
) -> Result<RoutingDocument, String> {
    let path = format!("/routing?seen={seen}&proxy={}", utf8_percent_encode(own, NON_ALPHANUMERIC));
    // A later answer would have expired.
    let response = timeout(duration(LONGEST_WAIT + LONGEST_CONFIRMATION), connection.get(&path)).await;
    let (code, body) = response.map_err(|_| "no response".to_owned())?.map_err(|error| error.to_string())?;
    if code != 200 {
        return Err(format!(
            "GET /routing returned {code}; this is a witness, or its agent needs an upgrade"
        ));
    }
    let document: RoutingDocument =
        serde_json::from_str(&body).map_err(|error| format!("invalid response to GET /routing: {error}"))?;
    if document.report.scope != scope {
        return Err(format!("the agent belongs to cluster {:?}, not {scope:?}", document.report.scope));
    }
    Ok(document)
}
