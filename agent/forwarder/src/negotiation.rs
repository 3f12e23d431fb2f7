//! What a port remembers in order to answer an SSLRequest while it has no server.

use crate::lock;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// How long an SSLRequest waits for a server's own answer. pgJDBC gives up after 5 s, whatever its connect timeout.
pub(crate) const ANSWER_DELAY: Duration = Duration::from_secs(3);
/// The time within which libpq repeats a failed TLS connection without TLS.
const FALLBACK_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Negotiation {
    /// Whether the last server that answered an SSLRequest accepted it.
    accepts_tls: watch::Sender<Option<bool>>,
    /// When each client address last got a TLS alert for lack of a server.
    alerts: Mutex<BTreeMap<IpAddr, Instant>>,
}

impl Negotiation {
    pub(crate) fn accepts_tls(&self) -> Option<bool> {
        *self.accepts_tls.borrow()
    }

    /// Records a server's answer to an SSLRequest.
    pub(crate) fn record_answer(&self, answer: &[u8]) {
        if let b"S" | b"N" = answer {
            let accepts = answer == b"S";
            self.accepts_tls.send_if_modified(|known| known.replace(accepts) != Some(accepts));
        }
    }

    /// Completes when `due` has passed and a server's answer is known. Without `due`, it never does.
    pub(crate) async fn answer_due(&self, due: Option<Instant>) {
        let Some(due) = due else { return std::future::pending().await };
        sleep_until(due).await;
        let _ = self.accepts_tls.subscribe().wait_for(Option::is_some).await;
    }

    pub(crate) fn record_alert(&self, client: IpAddr) {
        let mut alerts = lock(&self.alerts);
        alerts.retain(|_, at| at.elapsed() < FALLBACK_TIME);
        alerts.insert(client, Instant::now());
    }

    /// Returns whether an unencrypted connection from `client` probably repeats one that has already been held.
    pub(crate) fn follows_alert(&self, client: IpAddr) -> bool {
        lock(&self.alerts).get(&client).is_some_and(|at| at.elapsed() < FALLBACK_TIME)
    }
}
