//! The pinned writer: runs on a node and writes only to that node.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use tokio_postgres::config::TargetSessionAttrs;

use super::history::{Shared, WRITE_INTERVAL, Writer};
use super::session::{Failure, Session};
use crate::network::Host;

/// The interval between connection attempts.
const CONNECT_INTERVAL: Duration = Duration::from_millis(50);

/// Writes until stopped.
pub(super) async fn run(host: Host, shared: Arc<Shared>) {
    while !shared.stopped() {
        match Session::open(host, TargetSessionAttrs::Any).await {
            Ok(session) => write_on(session, &shared).await,
            Err(_) => sleep(CONNECT_INTERVAL).await,
        }
    }
}

/// Writes until the connection fails. A standby rejects every insert until it is promoted.
async fn write_on(mut session: Session, shared: &Shared) {
    let mut due = Instant::now();
    while !shared.stopped() {
        sleep_until(due).await;
        due = (due + WRITE_INTERVAL).max(Instant::now());
        match session.write(Writer::Pinned, shared).await {
            Ok(ack) => shared.record_ack(ack),
            Err(Failure::Refused) => {}
            Err(Failure::Unknown) => return,
        }
    }
}
