//! The state of cache warming, and the requests with which a switchover waits for it.

use tokio::sync::watch;

/// A request to load the primary's pages at full speed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Request {
    /// Counts the requests.
    pub number: u64,
    /// This member is the only candidate of the switchover.
    pub is_chosen: bool,
}

/// The results of warming on this member.
#[derive(Clone, Copy, Debug, Default)]
pub struct Report {
    /// The number of the last request that has been handled.
    pub answered: u64,
    /// The size of the primary's list in the last complete round.
    pub listed_bytes: u64,
    /// The part of it that was in the page cache after that round.
    pub cached_bytes: u64,
    /// What all rounds have read from storage.
    pub read_bytes: u64,
    /// This standby serves reads, so it loads pages only into free memory.
    pub serves_reads: bool,
    /// The last round has failed.
    pub is_failing: bool,
}

/// The channels between the thread that warms the cache and the rest of the agent.
#[derive(Clone, Default)]
pub struct Warming {
    /// The latest request.
    pub request: watch::Sender<Request>,
    /// The latest results.
    pub report: watch::Sender<Report>,
}

impl Warming {
    /// Requests a round at full speed, and waits for its end. The caller sets a timeout.
    pub async fn hurry(&self, is_chosen: bool) {
        self.request.send_modify(|request| *request = Request { number: request.number + 1, is_chosen });
        let number = self.request.borrow().number;
        let _ = self.report.subscribe().wait_for(|report| report.answered >= number).await;
    }
}
