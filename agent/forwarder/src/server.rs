//! One backend of a port: its addresses, its recent failures and the sessions on it.

use crate::route::{Backend, boottime};
use crate::settings::Limits;
use crate::{lock, socket};
use std::cmp::Reverse;
use std::collections::btree_map::{BTreeMap, Entry};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;

/// Bounds the sockets that a flood of cancel requests can open to one server.
const CONCURRENT_CANCELS: usize = 8;

/// A server's failures are logged at most this often, because a client's packet can cause them.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

const NO_REQUEST: u64 = u64::MAX;

/// The part of a session that other connections can see.
pub(crate) struct Session {
    /// The [`boottime`], in microseconds, at which the client sent bytes that the server has not answered; [`NO_REQUEST`] otherwise.
    request: AtomicU64,
    /// Whether further encrypted connections of its client should go to the same server.
    is_sticky: bool,
    cut: AtomicBool,
    /// Wakes the session when it is cut.
    pub on_cut: Notify,
}

impl Session {
    fn cut(&self) {
        self.cut.store(true, Ordering::SeqCst);
        self.on_cut.notify_waiters();
    }

    pub(crate) fn is_cut(&self) -> bool {
        self.cut.load(Ordering::SeqCst)
    }

    /// Records that the client has sent bytes, or that the server has.
    pub(crate) fn note_traffic(&self, is_request: bool) {
        let request = if is_request { boottime().as_micros() as u64 } else { NO_REQUEST };
        self.request.store(request, Ordering::Relaxed);
    }
}

/// A backend, from the first route that names it until the first route that does not.
pub(crate) struct Server {
    pub backend: Backend,
    pub cancel_permits: Semaphore,
    cut: AtomicBool,
    sessions: AtomicUsize,
    /// The sessions of each client address that has any.
    clients: Mutex<BTreeMap<IpAddr, Vec<Arc<Session>>>>,
    /// The time of the last attempt, if the server has not answered since it last failed.
    failing: Mutex<Option<Instant>>,
    /// When a failure was last logged, and whether its end has yet to be.
    warned: Mutex<(Option<Instant>, bool)>,
}

impl Server {
    pub(crate) fn new(backend: Backend) -> Arc<Self> {
        Arc::new(Self {
            backend,
            cancel_permits: Semaphore::new(CONCURRENT_CANCELS),
            cut: AtomicBool::new(false),
            sessions: AtomicUsize::new(0),
            clients: Mutex::default(),
            failing: Mutex::new(None),
            warned: Mutex::default(),
        })
    }

    /// Ends all sessions on this server.
    pub(crate) fn cut(&self) {
        self.cut.store(true, Ordering::SeqCst);
        lock(&self.clients).values().flatten().for_each(|session| session.cut());
    }

    /// Ends the sessions of `client` that have been waiting for an answer since the [`boottime`] `since`. Returns their number.
    pub(crate) fn cut_waiting(&self, client: IpAddr, since: Duration) -> usize {
        let mut count = 0;
        for session in lock(&self.clients).get(&client).into_iter().flatten() {
            if session.request.load(Ordering::Relaxed) <= since.as_micros() as u64 && !session.is_cut() {
                session.cut();
                count += 1;
            }
        }
        count
    }

    pub(crate) fn is_cut(&self) -> bool {
        self.cut.load(Ordering::SeqCst)
    }

    pub(crate) fn sessions(&self) -> usize {
        self.sessions.load(Ordering::Relaxed)
    }

    /// Orders the servers for an encrypted connection of `client`, which may be a cancel request. First is the one with its
    /// oldest unanswered request, whose timeout expires first, and then the one with most of its encrypted sessions.
    pub(crate) fn affinity(&self, client: IpAddr) -> (u64, Reverse<usize>) {
        let clients = lock(&self.clients);
        let sessions = clients.get(&client).into_iter().flatten().filter(|session| session.is_sticky);
        let oldest = sessions.clone().map(|session| session.request.load(Ordering::Relaxed)).min();
        (oldest.unwrap_or(NO_REQUEST), Reverse(sessions.count()))
    }

    /// Returns whether to log the outcome of an attempt.
    pub(crate) fn should_log(&self, has_failed: bool) -> bool {
        let (at, is_open) = &mut *lock(&self.warned);
        if !has_failed {
            return std::mem::take(is_open);
        }
        let is_due = !*is_open && at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *at = Some(Instant::now());
            *is_open = true;
        }
        is_due
    }

    pub(crate) fn is_failing(&self) -> bool {
        lock(&self.failing).is_some()
    }

    /// Records the outcome of an attempt, and returns whether it differs from the previous one.
    pub(crate) fn set_failing(&self, failing: bool) -> bool {
        std::mem::replace(&mut *lock(&self.failing), failing.then(Instant::now)).is_some() != failing
    }

    /// Returns whether a connection may try this server now. A failing server gets one attempt per `interval`.
    pub(crate) fn claim_attempt(&self, interval: Duration) -> bool {
        match &mut *lock(&self.failing) {
            Some(last) if last.elapsed() < interval => return false,
            Some(last) => *last = Instant::now(),
            None => {}
        }
        true
    }

    /// Connects to the first address that accepts within the connect timeout.
    pub(crate) async fn connect(&self, limits: &Limits) -> io::Result<TcpStream> {
        let host = &*self.backend.host;
        let attempts = primacy_net::race(host, self.backend.port, |address| connect(address, limits));
        timeout(limits.connect_timeout, attempts).await.map_err(|_| primacy_net::timed_out(host))?
    }
}

async fn connect(address: SocketAddr, limits: &Limits) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(source) = limits.source_address {
        socket.bind((source, 0).into()).map_err(|error| {
            io::Error::other(format!("cannot connect to {address} from the source address {source}: {error}"))
        })?;
    }
    let stream = socket.connect(address).await?;
    socket::configure(&stream)?;
    Ok(stream)
}

/// Counts one session on a server until it is dropped.
pub(crate) struct Assignment {
    pub server: Arc<Server>,
    pub session: Arc<Session>,
    client: IpAddr,
}

impl Assignment {
    /// The caller must hold the port's route, so that the server is not cut meanwhile.
    pub(crate) fn new(server: &Arc<Server>, client: IpAddr, is_sticky: bool) -> Self {
        server.sessions.fetch_add(1, Ordering::Relaxed);
        let (cut, on_cut) = Default::default();
        let session = Arc::new(Session { request: NO_REQUEST.into(), is_sticky, cut, on_cut });
        lock(&server.clients).entry(client).or_default().push(session.clone());
        Self { server: server.clone(), session, client }
    }
}

impl Drop for Assignment {
    fn drop(&mut self) {
        if let Entry::Occupied(mut sessions) = lock(&self.server.clients).entry(self.client) {
            sessions.get_mut().retain(|other| !Arc::ptr_eq(other, &self.session));
            if sessions.get().is_empty() {
                sessions.remove();
            }
        }
        self.server.sessions.fetch_sub(1, Ordering::Relaxed);
    }
}

#[test]
fn alternating_outcomes_are_logged_once() {
    let server = Server::new(Backend::new("a", "127.0.0.1", 1));
    let logged = [false, true, true, false, true, false].map(|has_failed| server.should_log(has_failed));
    assert_eq!(logged, [false, true, false, true, false, false]);
}
