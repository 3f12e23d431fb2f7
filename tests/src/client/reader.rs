//! The reader: runs on a node and checks the rows that the node returns while it is a primary.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use tokio_postgres::config::TargetSessionAttrs;

use super::history::Shared;
use super::session::Session;
use crate::network::Host;
use crate::system::time::Timestamp;

/// The interval between reads.
const READ_INTERVAL: Duration = Duration::from_millis(50);

/// The interval between connection attempts. Each attempt forks a backend, and all nodes share one machine.
const CONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// Each read must return the rows that were acknowledged in this many seconds before it.
const WINDOW_SECONDS: f64 = 1.0;

/// Reads until stopped.
pub(super) async fn run(host: Host, shared: Arc<Shared>) {
    while !shared.stopped() {
        if let Ok(session) = Session::open(host, TargetSessionAttrs::Any).await {
            read_on(&session, &shared).await;
        }
        sleep(CONNECT_INTERVAL).await;
    }
}

/// Reads until the connection fails.
async fn read_on(session: &Session, shared: &Shared) {
    let mut due = Instant::now();
    while !shared.stopped() {
        sleep_until(due).await;
        due = (due + READ_INTERVAL).max(Instant::now());
        let now = Timestamp::now();
        let expected: Vec<i64> = {
            let history = shared.history.lock().expect("the history lock");
            let recent = history.acks.iter().rev().take_while(|ack| now.since(ack.acked) < WINDOW_SECONDS);
            recent.map(|ack| ack.id).collect()
        };
        let Some(first) = expected.iter().min() else { continue };
        match session.rows_of_primary(*first).await {
            Ok(Some(rows)) => shared.history.lock().expect("the history lock").record_read(&expected, rows),
            Ok(None) => {}
            Err(_) => return,
        }
    }
}
