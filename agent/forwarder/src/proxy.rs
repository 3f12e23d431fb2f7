//! The proxy's handle, threads and accept loops.

use crate::admission::Admission;
use crate::balancer::Port;
use crate::route::{Backend, Route};
use crate::server::Server;
use crate::settings::{Limits, Listener};
use crate::stats::Stats;
use crate::{session, socket, wire};
use rustix::io::Errno;
use rustix::net::{SocketFlags, acceptfrom_with};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

/// Upper bound of the default number of threads.
const MAX_DEFAULT_THREADS: usize = 8;
/// Pause after a failed `accept`. The connection stays in the kernel's queue, so retrying at once would spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Number of connections accepted in a row before established sessions get their turn.
const ACCEPT_BATCH: usize = 16;
/// Time at the end of a drain for telling held clients why they are refused.
const REFUSAL_TIME: Duration = Duration::from_secs(1);

/// A running proxy. Dropping it closes its ports and cuts all sessions.
pub struct Proxy {
    ports: Vec<Arc<Port>>,
    admission: Arc<Admission>,
    /// Set to `true` to stop the accept loops, each of which holds a receiver.
    draining: watch::Sender<bool>,
    /// Each thread runs until its sender is dropped.
    _threads: Vec<oneshot::Sender<()>>,
}

impl Proxy {
    /// Starts serving `listeners` on new threads. A port is identified by its index in `listeners`, and holds
    /// connections until its first route is published.
    pub fn start(listeners: Vec<Listener>, limits: Limits) -> io::Result<Self> {
        let threads = match limits.threads {
            0 => std::thread::available_parallelism().map_or(1, usize::from).min(MAX_DEFAULT_THREADS),
            threads => threads,
        };
        let admission = Arc::new(Admission::default());
        admission.set_limits(limits);
        let (workers, threads): (Vec<_>, _) = (0..threads).map(start_thread).collect::<io::Result<_>>()?;
        let draining = watch::Sender::new(false);
        let mut ports = Vec::new();
        let _context = workers[0].enter();
        for Listener { name, sockets, balance } in listeners {
            let port = Arc::new(Port::new(name, balance, admission.clone()));
            for socket in sockets {
                socket::configure_listener(&socket)?;
                // SAFETY: a `TcpListener` owns its descriptor, and this one is never replaced.
                let socket = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?;
                let acceptor = Acceptor { port: port.clone(), socket, workers: workers.clone() };
                tokio::spawn(acceptor.run(draining.subscribe()));
            }
            ports.push(port);
        }
        Ok(Self { ports, admission, draining, _threads: threads })
    }

    /// Replaces the route of `port`. Sessions on servers that it does not name are cut at once.
    pub fn publish(&self, port: usize, route: Route) {
        self.ports[port].publish(route);
    }

    /// Checks that `backend` accepts a connection from the proxy.
    ///
    /// Until [`knows_tls`](Self::knows_tls), it also asks whether the server accepts TLS. PostgreSQL logs the
    /// unfinished handshake, so the question is not repeated.
    pub async fn probe(&self, backend: Backend) -> io::Result<()> {
        let limits = self.admission.limits();
        let mut stream = Server::new(backend).connect(&limits).await?;
        if !self.knows_tls() {
            stream.write_all(&wire::SSL_REQUEST).await?;
            let answer = timeout(limits.connect_timeout, stream.read_u8()).await??;
            self.ports.iter().for_each(|port| port.negotiation.record_answer(&[answer]));
        }
        Ok(())
    }

    /// Returns whether every port can answer the SSLRequest of a held connection.
    pub fn knows_tls(&self) -> bool {
        self.ports.iter().all(|port| port.negotiation.accepts_tls().is_some())
    }

    /// Returns whether the proxy has `max_connections` sessions.
    pub fn is_full(&self) -> bool {
        self.admission.sessions() >= self.max_connections()
    }

    /// Returns the counters of `port`.
    pub fn stats(&self, port: usize) -> Stats {
        self.ports[port].stats()
    }

    /// Applies `limits`, except for the number of threads, to new connections.
    pub fn set_limits(&self, limits: Limits) {
        self.admission.set_limits(limits);
    }

    /// Returns the session limit in force, which the limit on open files may have reduced.
    pub fn max_connections(&self) -> usize {
        self.admission.limits().max_connections
    }

    /// Completes when a server has failed or a connection has been held since the previous call completed.
    /// Both suggest that a route is out of date.
    pub async fn attention(&self) {
        self.admission.attention.notified().await;
    }

    /// Closes the ports, waits up to `limit` for the sessions to end, and cuts the rest. Returns their number.
    ///
    /// Routes that are published in the meantime still apply.
    pub async fn drain(&self, limit: Duration) -> usize {
        self.draining.send_replace(true);
        self.draining.closed().await;
        let _ = timeout(limit, self.admission.empty()).await;
        let remaining = self.admission.sessions();
        self.ports.iter().for_each(|port| port.close());
        let _ = timeout(REFUSAL_TIME, self.admission.empty()).await;
        remaining
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.ports.iter().for_each(|port| port.close());
    }
}

/// Starts a thread with an event loop of its own. A session stays on one thread, so forwarding wakes no other.
fn start_thread(index: usize) -> io::Result<(Handle, oneshot::Sender<()>)> {
    let (keep_running, stopped) = oneshot::channel();
    let handle = primacy_os::runtime::spawn_thread(&format!("proxy-{index}"), async || drop(stopped.await))?;
    Ok((handle, keep_running))
}

/// Accepts the connections of one socket.
struct Acceptor {
    port: Arc<Port>,
    socket: AsyncFd<TcpListener>,
    workers: Vec<Handle>,
}

impl Acceptor {
    async fn run(self, mut draining: watch::Receiver<bool>) {
        tokio::select! {
            biased;
            _ = draining.wait_for(|draining| *draining) => {}
            () = self.accept_all() => {}
        }
        // Closing the socket resets the connections in its queue, which their clients consider established.
        for _ in 0..self.port.admission.limits().max_connections {
            if self.accept().is_err() {
                break;
            }
        }
        // A drain takes the end of `draining` to mean that the port is closed.
        drop(self);
    }

    async fn accept_all(&self) {
        while let Ok(mut ready) = self.socket.readable().await {
            match (0..ACCEPT_BATCH).try_for_each(|_| self.accept()) {
                Ok(()) | Err(Errno::CONNABORTED | Errno::INTR) => tokio::task::yield_now().await,
                Err(Errno::AGAIN) => ready.clear_ready(),
                Err(error) => {
                    if self.port.admission.may_warn() {
                        tracing::warn!(port = %self.port.name, %error, "the proxy could not accept a connection, and retries");
                    }
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Accepts one connection, and gives it to the thread with the fewest tasks.
    fn accept(&self) -> Result<(), Errno> {
        let (stream, address) = acceptfrom_with(&self.socket, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC)?;
        let address = SocketAddr::try_from(address.ok_or(Errno::CONNABORTED)?)?;
        self.port.count(|stats| stats.accepted_total += 1);
        let session = session::serve(self.port.clone(), stream.into(), address, self.port.admission.arrive());
        if let Some(worker) = self.workers.iter().min_by_key(|worker| worker.metrics().num_alive_tasks()) {
            worker.spawn(session);
        }
        Ok(())
    }
}
