//! One backend of a port: its addresses, its recent failures and the sessions on it.

use crate::route::Backend;
use crate::settings::Limits;
use crate::{lock, socket};
use std::collections::btree_map::{BTreeMap, Entry};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;

/// How long the addresses of a host name are used before it is resolved again.
const ADDRESS_LIFETIME: Duration = Duration::from_secs(5);
/// Bounds the sockets that a flood of cancel requests can open to one server.
const CONCURRENT_CANCELS: usize = 8;

/// A backend, from the first route that names it until the first route that does not.
pub struct Server {
    pub backend: Backend,
    pub cancel_permits: Semaphore,
    /// Wakes the sessions when they are cut.
    pub on_cut: Notify,
    cut: AtomicBool,
    sessions: AtomicUsize,
    /// The number of encrypted sessions of each client address that has any.
    encrypted: Mutex<BTreeMap<IpAddr, usize>>,
    /// The time of the last attempt, if the server has not answered since it last failed.
    failing: Mutex<Option<Instant>>,
    /// The resolved addresses, and the start of the last lookup.
    addresses: Mutex<(Vec<SocketAddr>, Instant)>,
}

impl Server {
    pub fn new(backend: Backend) -> Arc<Self> {
        Arc::new(Self {
            backend,
            cancel_permits: Semaphore::new(CONCURRENT_CANCELS),
            on_cut: Notify::new(),
            cut: AtomicBool::new(false),
            sessions: AtomicUsize::new(0),
            encrypted: Mutex::default(),
            failing: Mutex::new(None),
            addresses: Mutex::new((Vec::new(), Instant::now())),
        })
    }

    /// Ends all sessions on this server.
    pub fn cut(&self) {
        self.cut.store(true, Ordering::SeqCst);
        self.on_cut.notify_waiters();
    }

    pub fn is_cut(&self) -> bool {
        self.cut.load(Ordering::SeqCst)
    }

    pub fn sessions(&self) -> usize {
        self.sessions.load(Ordering::Relaxed)
    }

    pub fn encrypted_sessions(&self, client: IpAddr) -> usize {
        lock(&self.encrypted).get(&client).copied().unwrap_or(0)
    }

    pub fn is_failing(&self) -> bool {
        lock(&self.failing).is_some()
    }

    /// Records the outcome of an attempt, and returns whether it differs from the previous one.
    pub fn set_failing(&self, failing: bool) -> bool {
        std::mem::replace(&mut *lock(&self.failing), failing.then(Instant::now)).is_some() != failing
    }

    /// Returns whether a connection may try this server now. A failing server gets one attempt per `interval`.
    pub fn claim_attempt(&self, interval: Duration) -> bool {
        match &mut *lock(&self.failing) {
            Some(last) if last.elapsed() < interval => return false,
            Some(last) => *last = Instant::now(),
            None => {}
        }
        true
    }

    /// Connects to the first address that accepts within the connect timeout.
    pub async fn connect(self: &Arc<Self>, limits: &Limits) -> io::Result<TcpStream> {
        if let Ok(address) = self.backend.host.parse::<IpAddr>() {
            return connect((address, self.backend.port).into(), limits).await;
        }
        let mut error = io::Error::other("the host name has no address");
        for address in timeout(limits.connect_timeout, self.addresses()).await?? {
            match connect(address, limits).await {
                Ok(stream) => {
                    // Later connections should not wait for an unreachable address again.
                    lock(&self.addresses).0.sort_by_key(|other| *other != address);
                    return Ok(stream);
                }
                Err(failure) => error = failure,
            }
        }
        Err(error)
    }

    /// Returns the host's addresses. They are refreshed in the background, so a DNS outage delays no client.
    async fn addresses(self: &Arc<Self>) -> io::Result<Vec<SocketAddr>> {
        let (known, refresh) = {
            let (known, looked_up) = &mut *lock(&self.addresses);
            let refresh = known.is_empty() || looked_up.elapsed() > ADDRESS_LIFETIME;
            if refresh {
                *looked_up = Instant::now();
            }
            (known.clone(), refresh)
        };
        if refresh {
            // The task outlives a caller that times out, so that the next attempt has the result.
            let lookup = tokio::spawn(self.clone().resolve());
            if known.is_empty() {
                return lookup.await?;
            }
        }
        Ok(known)
    }

    async fn resolve(self: Arc<Self>) -> io::Result<Vec<SocketAddr>> {
        let mut found: Vec<_> =
            tokio::net::lookup_host((&*self.backend.host, self.backend.port)).await?.collect();
        let known = &mut lock(&self.addresses).0;
        found.sort_by_key(|address| Some(address) != known.first());
        known.clone_from(&found);
        Ok(found)
    }
}

async fn connect(address: SocketAddr, limits: &Limits) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(source) = limits.source_address {
        socket.bind((source, 0).into()).map_err(|error| {
            io::Error::other(format!("cannot connect to {address} from the source address {source}: {error}"))
        })?;
    }
    let stream = timeout(limits.connect_timeout, socket.connect(address)).await??;
    socket::configure(&stream)?;
    Ok(stream)
}

/// Counts one session on a server until it is dropped.
pub struct Assignment(pub Arc<Server>, Option<IpAddr>);

impl Assignment {
    /// `encrypted` is the client's address if the session is expected to be encrypted.
    pub fn new(server: &Arc<Server>, encrypted: Option<IpAddr>) -> Self {
        server.sessions.fetch_add(1, Ordering::Relaxed);
        if let Some(client) = encrypted {
            *lock(&server.encrypted).entry(client).or_default() += 1;
        }
        Self(server.clone(), encrypted)
    }
}

impl Drop for Assignment {
    fn drop(&mut self) {
        if let Some(client) = self.1
            && let Entry::Occupied(mut count) = lock(&self.0.encrypted).entry(client)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        self.0.sessions.fetch_sub(1, Ordering::Relaxed);
    }
}
