//! The state of each PgBouncer, and the requests with which a planned shutdown waits for them.

use primacy_member::settings::Address;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The last known state of one PgBouncer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The admin console answers.
    pub is_reachable: bool,
    /// An agent has paused it.
    pub is_paused: bool,
    /// Why it cannot be paused or repointed.
    pub problem: Option<String>,
    /// The number of the last drain request that it has completed.
    pub drained: u64,
}

/// The reports of all configured instances.
#[derive(Clone, Debug, Default)]
pub struct Reports {
    /// Empty without PgBouncer.
    pub instances: BTreeMap<Address, Report>,
    /// The longest wait for a drain, in case a report never comes.
    pub drain_limit: Duration,
}

/// The channels between the tasks that control PgBouncer and the rest of the agent.
#[derive(Clone, Default)]
pub struct PgBouncers {
    /// The number of drain requests.
    pub requests: watch::Sender<u64>,
    /// The latest reports.
    pub reports: watch::Sender<Reports>,
}

impl PgBouncers {
    /// The number of instances that this agent can pause and repoint.
    pub fn controlled(&self) -> usize {
        self.reports.borrow().instances.values().filter(|report| report.problem.is_none()).count()
    }

    /// Has each reachable PgBouncer paused, and waits for its open transactions. Call this while the member is still the
    /// primary, because proxies close their sessions to a member that is not.
    pub async fn drain(&self) {
        let mut reports = self.reports.subscribe();
        let limit = reports.borrow().drain_limit;
        self.requests.send_modify(|requests| *requests += 1);
        let request = *self.requests.borrow();
        let is_done = |report: &Report| !report.is_reachable || report.drained >= request;
        let _ = timeout(limit, reports.wait_for(|reports| reports.instances.values().all(is_done))).await;
    }
}
