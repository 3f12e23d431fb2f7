//! Counters for metrics.

use crate::route::Backend;
use std::time::Duration;

/// The state of one port, and its totals since the proxy started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Sessions on each server of the current route, including those that are still connecting.
    pub sessions: Vec<(Backend, usize)>,
    /// Connections that are waiting for a server now.
    pub held: usize,
    /// TCP connections accepted.
    pub accepted_total: u64,
    /// Connections that a server answered.
    pub routed_total: u64,
    /// Connections that had to wait for a server.
    pub held_total: u64,
    /// Total time that connections waited for a server.
    pub held_time: Duration,
    /// Connections refused at `max_connections`.
    pub refused_limit_total: u64,
    /// Connections refused for lack of a server: by the route, at `max_held`, or after `hold_timeout`.
    pub refused_unavailable_total: u64,
    /// Connections closed because their startup packet was invalid or late.
    pub invalid_total: u64,
    /// Sessions cut by a route change, in place of a cancel request, or at the end of a drain.
    pub cut_total: u64,
    /// Failed attempts to connect to a server.
    pub connect_failures_total: u64,
    /// Cancel requests received, not counting encrypted ones.
    pub cancel_requests_total: u64,
}
