//! The connection limits, which all ports share.
//!
//! A connection is first a newcomer, and becomes a session once it has sent a valid startup packet. Only
//! sessions count towards `max_connections`, so cancel requests pass at the limit, and silent clients cannot
//! use it up. When there are too many newcomers, the oldest is closed.

use crate::settings::Limits;
use crate::{lock, socket};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, oneshot};

/// Number of newcomers that are allowed in addition to the unused sessions.
const SPARE_NEWCOMERS: usize = 128;
/// Minimum time between two warnings that clients can cause.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
struct State {
    limits: Limits,
    sessions: usize,
    held: usize,
    /// Dropping a sender closes the newcomer's connection. The keys increase with the time of arrival.
    newcomers: BTreeMap<u64, oneshot::Sender<()>>,
    arrivals: u64,
    last_warning: Option<Instant>,
}

/// Counts connections against the limits.
#[derive(Default)]
pub(crate) struct Admission {
    state: Mutex<State>,
    /// Wakes one connection that waits at `max_connections`.
    on_session_end: Notify,
    /// Wakes a drain.
    on_empty: Notify,
    /// Tells the proxy's owner that a route may be out of date.
    pub attention: Notify,
}

impl Admission {
    pub(crate) fn limits(&self) -> Limits {
        lock(&self.state).limits.clone()
    }

    /// Applies `limits`, with `max_connections` reduced to the number for which there are file descriptors.
    pub(crate) fn set_limits(&self, mut limits: Limits) {
        let overhead = limits.reserved_files.saturating_add(SPARE_NEWCOMERS);
        let needed = limits.max_connections.saturating_mul(2).saturating_add(overhead);
        let open_files = socket::raise_open_files(needed);
        if open_files < needed {
            limits.max_connections = (open_files.saturating_sub(overhead) / 2).max(1);
            tracing::warn!(
                open_files,
                needed,
                max_connections = limits.max_connections,
                "the proxy reduced max_connections to fit the limit on open files; raise LimitNOFILE or ulimit -Hn"
            );
        }
        // Deadlines are computed by addition, which must not overflow.
        for limit in [&mut limits.hold_timeout, &mut limits.connect_timeout, &mut limits.startup_timeout] {
            *limit = (*limit).min(Duration::from_secs(u32::MAX.into()));
        }
        lock(&self.state).limits = limits;
    }

    /// Registers an accepted connection. The receiver completes when the connection must make room.
    pub(crate) fn arrive(self: &Arc<Self>) -> (Newcomer, oneshot::Receiver<()>) {
        let (sender, evicted) = oneshot::channel();
        let mut state = lock(&self.state);
        if state.newcomers.len()
            >= state.limits.max_connections.saturating_sub(state.sessions) + SPARE_NEWCOMERS
        {
            state.newcomers.pop_first();
        }
        state.arrivals += 1;
        let key = state.arrivals;
        state.newcomers.insert(key, sender);
        (Newcomer { admission: self.clone(), key }, evicted)
    }

    /// Takes one of the `max_connections` slots, waiting until one is free.
    pub(crate) async fn session(self: &Arc<Self>) -> Slot {
        loop {
            let ended = self.on_session_end.notified();
            {
                let mut state = lock(&self.state);
                if state.sessions < state.limits.max_connections {
                    state.sessions += 1;
                    return Slot(self.clone());
                }
            }
            ended.await;
        }
    }

    /// Takes one of the `max_held` places, if one is free. The caller must call `release_held` later.
    pub(crate) fn try_hold(&self) -> bool {
        let mut state = lock(&self.state);
        let free = state.held < state.limits.max_held;
        state.held += usize::from(free);
        free
    }

    pub(crate) fn release_held(&self) {
        lock(&self.state).held -= 1;
    }

    pub(crate) fn sessions(&self) -> usize {
        lock(&self.state).sessions
    }

    /// Waits until there are neither sessions nor newcomers.
    pub(crate) async fn empty(&self) {
        loop {
            let emptied = self.on_empty.notified();
            if lock(&self.state).is_empty() {
                return;
            }
            emptied.await;
        }
    }

    /// Returns whether a warning may be logged now, so that clients cannot flood the log.
    pub(crate) fn may_warn(&self) -> bool {
        let mut state = lock(&self.state);
        let due = state.last_warning.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
        if due {
            state.last_warning = Some(Instant::now());
        }
        due
    }

    fn leave(&self, remove: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        remove(&mut state);
        if state.is_empty() {
            self.on_empty.notify_waiters();
        }
    }
}

impl State {
    fn is_empty(&self) -> bool {
        self.sessions == 0 && self.newcomers.is_empty()
    }
}

/// Counts a connection that is not yet a session.
pub(crate) struct Newcomer {
    admission: Arc<Admission>,
    key: u64,
}

impl Drop for Newcomer {
    fn drop(&mut self) {
        self.admission.leave(|state| drop(state.newcomers.remove(&self.key)));
    }
}

/// Counts a session.
pub(crate) struct Slot(Arc<Admission>);

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.leave(|state| state.sessions -= 1);
        self.0.on_session_end.notify_one();
    }
}
