//! Polls the `/primary` health check of every agent.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use super::history::Shared;
use super::http::{Http, REST_PORT};
use super::session::Session;
use super::status::{NodeStatus, Sample};
use crate::network::{Host, NODES};
use crate::system::time::Timestamp;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Polls until stopped.
pub(super) async fn run(http: Http, shared: Arc<Shared>) {
    let pollers = NODES.map(|host| tokio::spawn(poll(http.clone(), host, shared.clone())));
    for poller in pollers {
        let _ = poller.await;
    }
}

async fn poll(http: Http, host: Host, shared: Arc<Shared>) {
    let mut session = None;
    while !shared.stopped() {
        let sent = Timestamp::now();
        let response = http.call(host, REST_PORT, "/primary", None, RESPONSE_TIMEOUT).await.ok();
        let received = Timestamp::now();
        let mut status = response.map(|response| parse_status(response.code, &response.body));
        if let Some(status) = status.as_mut().filter(|status| status.primary) {
            status.standbys = count_standbys(host, &mut session).await;
        }
        shared.history.lock().expect("the history lock").samples.push(Sample {
            host,
            sent,
            received,
            status,
        });
        sleep(POLL_INTERVAL).await;
    }
}

async fn count_standbys(host: Host, session: &mut Option<Session>) -> Option<i64> {
    if session.as_ref().is_none_or(Session::is_closed) {
        *session = Session::open(host, tokio_postgres::config::TargetSessionAttrs::Any).await.ok();
    }
    let count = session.as_ref()?.streaming_standbys().await.ok();
    if count.is_none() {
        *session = None;
    }
    count
}

/// Parses the status document in a health check response.
fn parse_status(code: u16, body: &Value) -> NodeStatus {
    let text = |key: &str| body[key].as_str().unwrap_or_default().to_string();
    NodeStatus {
        primary: code == 200,
        role: text("role"),
        state: text("state"),
        streaming: body["replication_state"] == "streaming",
        timeline: body["timeline"].as_u64(),
        standbys: None,
    }
}
