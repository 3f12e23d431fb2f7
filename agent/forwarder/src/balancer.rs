//! The current route of one port, and the choice of a server from it.

use crate::admission::Admission;
use crate::lock;
use crate::negotiation::Negotiation;
use crate::route::{Backend, Route, boottime};
use crate::server::{Assignment, Server};
use crate::settings::Balance;
use crate::stats::Stats;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// Time between attempts on a failing server while no other server works. All held connections share it.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The same while another server works. It is longer because each attempt may delay a client.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Table {
    route: Route,
    /// The servers of `route.backends`, followed by those of `route.keep`.
    servers: Vec<Arc<Server>>,
    /// Number of `servers` that receive new connections.
    open: usize,
    /// Rotates the choice among equally loaded servers.
    turn: usize,
    /// Set at the end of a drain, after which routes are ignored.
    closed: bool,
}

impl Table {
    fn targets(&self) -> &[Arc<Server>] {
        let expired = self.route.valid_until.is_some_and(|deadline| boottime() >= deadline);
        if expired { &[] } else { &self.servers[..self.open] }
    }
}

/// The result of looking for a server.
pub(crate) enum Choice {
    Server(Assignment),
    /// All targets are failing, and each was tried less than [`RETRY_INTERVAL`] ago.
    RetryLater,
    /// The route has no target.
    Hold,
    /// The route has no target, and forbids holding.
    Refuse,
}

/// The state that the connections of one port share.
pub(crate) struct Port {
    pub name: String,
    pub admission: Arc<Admission>,
    /// Wakes connections without a server when the targets change or one of them recovers.
    pub on_change: Notify,
    pub negotiation: Negotiation,
    balance: Balance,
    table: Mutex<Table>,
    stats: Mutex<Stats>,
}

impl Port {
    pub(crate) fn new(name: String, balance: Balance, admission: Arc<Admission>) -> Self {
        let (negotiation, stats) = Default::default();
        // Proxies that have one client address each must not all choose the same server for it.
        let table = Mutex::new(Table { turn: RandomState::new().hash_one(0) as usize, ..Table::default() });
        Self { name, admission, on_change: Notify::new(), negotiation, balance, table, stats }
    }

    /// Replaces the route, and cuts the sessions on servers that it does not name.
    pub(crate) fn publish(&self, route: Route) {
        self.replace(&mut lock(&self.table), route);
    }

    /// Cuts all sessions and refuses all held connections, permanently.
    pub(crate) fn close(&self) {
        let mut table = lock(&self.table);
        self.replace(
            &mut table,
            Route { refuse: true, reason: "it is shutting down".into(), ..Route::default() },
        );
        table.closed = true;
    }

    fn replace(&self, table: &mut Table, route: Route) {
        if table.closed {
            return;
        }
        let had_targets = !table.targets().is_empty();
        let mut old = std::mem::take(&mut table.servers);
        let mut add = |servers: &mut Vec<Arc<Server>>, backends: &[Backend]| {
            for backend in backends {
                if let Some(index) = old.iter().position(|server| server.backend == *backend) {
                    servers.push(old.swap_remove(index));
                } else if !servers.iter().any(|server| server.backend == *backend) {
                    servers.push(Server::new(backend.clone()));
                }
            }
            servers.len()
        };
        table.open = add(&mut table.servers, &route.backends);
        add(&mut table.servers, &route.keep);
        old.iter().for_each(|server| server.cut());
        let changed = route.backends != table.route.backends
            || (route.refuse, route.is_paused) != (table.route.refuse, table.route.is_paused);
        table.route = route;
        if changed || had_targets == table.targets().is_empty() {
            self.on_change.notify_waiters();
        }
    }

    /// Chooses a server for a connection from `client`.
    ///
    /// A connection that `has_failed` before rechecks no failing server while another works. Otherwise several
    /// unreachable servers could take turns delaying it.
    pub(crate) fn choose(&self, client: IpAddr, is_encrypted: bool, has_failed: bool) -> Choice {
        let sticky = (is_encrypted && self.balance == Balance::Sticky).then_some(client);
        let mut table = lock(&self.table);
        table.turn = table.turn.wrapping_add(1);
        let mut targets: Vec<_> = table.targets().iter().collect();
        if targets.is_empty() {
            return if table.route.refuse { Choice::Refuse } else { Choice::Hold };
        }
        match self.balance {
            Balance::LeastConnections | Balance::Sticky => {
                let first = table.turn % targets.len();
                targets.rotate_left(first);
                targets.sort_by_cached_key(|server| {
                    (sticky.map(|client| server.affinity(client)), server.sessions())
                });
            }
            Balance::Source => targets.sort_by_cached_key(|server| rank(client, &server.backend.name)),
        }
        let all_failing = targets.iter().all(|server| server.is_failing());
        if has_failed && !all_failing {
            targets.retain(|server| !server.is_failing());
        }
        let interval = if all_failing { RETRY_INTERVAL } else { RECHECK_INTERVAL };
        let chosen = targets.into_iter().find(|server| server.claim_attempt(interval));
        chosen.map_or(Choice::RetryLater, |server| {
            Choice::Server(Assignment::new(server, client, sticky.is_some()))
        })
    }

    pub(crate) fn is_paused(&self) -> bool {
        lock(&self.table).route.is_paused
    }

    /// Returns whether `server` may receive new connections now.
    pub(crate) fn is_target(&self, server: &Arc<Server>) -> bool {
        lock(&self.table).targets().iter().any(|target| Arc::ptr_eq(target, server))
    }

    /// Returns whether `server` may receive cancel requests now.
    pub(crate) fn may_cancel(&self, server: &Server) -> bool {
        let table = lock(&self.table);
        let primary = table.route.primary.as_ref().filter(|(backend, _)| *backend == server.backend);
        !server.is_cut() && primary.is_none_or(|(_, until)| boottime() < *until)
    }

    /// Returns whether a target other than `server` works, as far as is known.
    pub(crate) fn has_alternative(&self, server: &Arc<Server>) -> bool {
        lock(&self.table).targets().iter().any(|target| !Arc::ptr_eq(target, server) && !target.is_failing())
    }

    /// Waits until `server` may no longer receive new connections. An expired route is noticed only when the
    /// next route is published.
    pub(crate) async fn withdrawn(&self, server: &Arc<Server>) {
        loop {
            let changed = self.on_change.notified();
            if !self.is_target(server) {
                return;
            }
            changed.await;
        }
    }

    /// Returns all servers that may have sessions of this port.
    pub(crate) fn servers(&self) -> Vec<Arc<Server>> {
        lock(&self.table).servers.clone()
    }

    /// Explains to a client why it got no server.
    pub(crate) fn reason(&self) -> String {
        let table = lock(&self.table);
        match (table.targets(), table.route.reason.as_str()) {
            ([], "") => "no server is known to have the required role".into(),
            ([], reason) => reason.into(),
            _ => "the server does not accept connections".into(),
        }
    }

    /// Records that `server` did not take a connection.
    pub(crate) fn report_failure(&self, server: &Server, error: &str) {
        self.count(|stats| stats.connect_failures_total += 1);
        self.admission.attention.notify_one();
        server.set_failing(true);
        if server.should_log(true) {
            let member = &server.backend.name;
            tracing::warn!(port = %self.name, %member, error, "the proxy could not connect to a server, and retries");
        }
    }

    /// Records that `server` took a connection.
    pub(crate) fn report_success(&self, server: &Server) {
        self.count(|stats| stats.routed_total += 1);
        if server.set_failing(false) {
            self.on_change.notify_waiters();
        }
        if server.should_log(false) {
            let member = &server.backend.name;
            tracing::info!(port = %self.name, %member, "the server accepts the proxy's connections again");
        }
    }

    pub(crate) fn count(&self, update: impl FnOnce(&mut Stats)) {
        update(&mut lock(&self.stats));
    }

    pub(crate) fn stats(&self) -> Stats {
        let sessions =
            self.servers().iter().map(|server| (server.backend.clone(), server.sessions())).collect();
        Stats { sessions, ..lock(&self.stats).clone() }
    }
}

/// Orders the members for one client address (rendezvous hashing), so that adding or removing a member moves
/// no client between the others. The hash is FNV-1a with a final mix, and must be equal in all versions.
fn rank(client: IpAddr, member: &str) -> u64 {
    let address = match client {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    let bytes = address.octets().into_iter().chain(member.bytes());
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    });
    (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
