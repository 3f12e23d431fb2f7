//! The HTTP server of the REST API and of a proxy's metrics. It runs on a separate thread, so that no load on it can delay the
//! leader's heartbeats.

use super::connections::{Connection, Connections};
use crate::log::rate_limit::is_due;
use axum::Router;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use primacy_os::open_files;
use primacy_tls::Server;
use rustix::net::sockopt;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The least length of the listen queue. A shorter one would lose health checks during a live upgrade or a burst of
/// connections.
pub const BACKLOG_MIN: i32 = 2048;

/// The pause after an error, which usually means that the process has run out of file descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long responses in progress may take once the gate is closed.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// A connection that is still open after this long is taken for an idle or streaming one, and does not delay a pause.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The time a client gets for each step: the TLS handshake, sending the header (also after a previous request on the
/// same connection), sending the body, and receiving the response.
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// The identity of the client's connection, attached to each request as an extension.
#[derive(Clone, Debug, Default)]
pub struct ClientInfo {
    pub address: Option<IpAddr>,
    /// The client presented a TLS certificate that passed verification.
    pub has_certificate: bool,
    /// The subject of that certificate, for the log.
    pub subject: Option<Arc<str>>,
}

/// The server's current TLS configuration, or `None` for plain HTTP.
pub type Tls = watch::Receiver<Option<Server>>;

/// Controls whether the server accepts connections. While it does not, they wait in the kernel's listen
/// queue.
#[derive(Clone)]
pub struct AcceptGate {
    stage: watch::Sender<Stage>,
    /// Has a receiver for each new connection, and one while the server may accept another.
    busy: watch::Sender<()>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Pending,
    Open,
    Closed,
}

impl AcceptGate {
    /// Starts accepting connections, unless the gate has been closed.
    pub fn open(&self) {
        self.stage.send_modify(|stage| *stage = Stage::Open.max(*stage));
    }

    /// Stops accepting connections until the gate is opened again, and waits for the responses to the latest ones.
    pub async fn pause(&self) {
        self.stage.send_modify(|stage| *stage = if *stage == Stage::Open { Stage::Pending } else { *stage });
        let _ = timeout(FIRST_RESPONSE_TIMEOUT * 2, self.busy.closed()).await;
    }

    /// Stops accepting connections permanently, and waits briefly for the responses in progress.
    pub async fn close(&self) {
        self.stage.send_replace(Stage::Closed);
        let _ = timeout(DRAIN_TIMEOUT, self.stage.closed()).await;
    }
}

/// Starts the server thread. It accepts connections once the returned gate is opened.
///
/// # Errors
/// If the thread cannot be created.
pub fn start(listener: TcpListener, backlog: i32, router: Router, tls: Tls) -> io::Result<AcceptGate> {
    rustix::net::listen(&listener, backlog.max(BACKLOG_MIN))?;
    start_bounded(listener, router, tls, open_files::for_http_port())
}

/// Like [`start`], with a limit on the connections.
pub fn start_bounded(
    listener: TcpListener,
    router: Router,
    tls: Tls,
    connections_max: usize,
) -> io::Result<AcceptGate> {
    let (gate, stage) = watch::channel(Stage::Pending);
    let gate = AcceptGate { stage: gate, busy: watch::Sender::default() };
    let busy = gate.busy.clone();
    let serve = move || {
        // Failsafe grants and health checks pass through this thread.
        crate::host::priority::favour_thread();
        loop {
            let served = catch_unwind(AssertUnwindSafe(|| {
                serve(&listener, &router, &tls, connections_max, stage.clone(), &busy)
            }));
            match served {
                Ok(Ok(())) => return,
                Ok(Err(error)) => tracing::error!(%error, "the REST API server failed; restarting it"),
                Err(_) => tracing::error!("the REST API server panicked; restarting it"),
            }
            std::thread::sleep(RETRY_DELAY);
        }
    };
    std::thread::Builder::new().name("rest".to_owned()).spawn(serve).map(|_| gate)
}

fn serve(
    listener: &TcpListener,
    router: &Router,
    tls: &Tls,
    connections_max: usize,
    stage: watch::Receiver<Stage>,
    busy: &watch::Sender<()>,
) -> io::Result<()> {
    let listener = listener.try_clone()?;
    primacy_os::runtime::block_on(accept(
        listener,
        router.clone(),
        tls.clone(),
        connections_max,
        stage,
        busy,
    ))?
}

async fn accept(
    listener: TcpListener,
    router: Router,
    tls: Tls,
    connections_max: usize,
    mut stage: watch::Receiver<Stage>,
    busy: &watch::Sender<()>,
) -> io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let mut connections = JoinSet::new();
    let limits = Connections::new(connections_max);
    while *stage.borrow_and_update() != Stage::Closed {
        // Subscribe before reading the stage, so that a pause cannot miss a connection that is about to be accepted.
        let busy = Some(busy.subscribe()).filter(|_| *stage.borrow() == Stage::Open);
        let open = busy.is_some();
        let accepted = tokio::select! {
            biased;
            Ok(()) = stage.changed() => continue,
            Some(ended) = connections.join_next() => {
                if ended.is_err_and(|error: tokio::task::JoinError| error.is_panic()) && is_due("REST panic") {
                    tracing::error!("a REST API handler panicked; its connection was closed");
                }
                continue;
            }
            accepted = listener.accept(), if open => accepted,
            else => break,
        };
        match accepted {
            Ok((stream, client)) => {
                let (stream, evicted) = limits.admit(stream, client.ip().to_canonical());
                let router = router.clone();
                let tls = tls.clone();
                // The future is boxed, because each function that takes it by value would reserve its size again.
                let connection = Box::pin(async move {
                    tokio::select! {
                        () = evicted.notified() => {}
                        () = serve_connection(stream, router, tls) => {}
                    }
                });
                connections.spawn(hold_at_first(busy, connection));
            }
            Err(error) => {
                if is_due("REST accept") {
                    tracing::warn!(%error, "could not accept a REST API connection; check the limit on open files");
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
    while connections.join_next().await.is_some() {}
    Ok(())
}

/// Runs `connection`, and keeps `token` until that ends or [`FIRST_RESPONSE_TIMEOUT`] has passed.
async fn hold_at_first<T>(token: T, connection: impl Future<Output = ()>) {
    let mut connection = std::pin::pin!(connection);
    if timeout(FIRST_RESPONSE_TIMEOUT, &mut connection).await.is_err() {
        drop(token);
        connection.await;
    }
}

async fn serve_connection(stream: Connection, router: Router, mut tls: Tls) {
    let socket = &stream.stream;
    // These options only speed up responses and the detection of dead clients, so errors are ignored.
    let _ = socket.set_nodelay(true);
    let _ = sockopt::set_tcp_user_timeout(socket, CLIENT_TIMEOUT.as_millis() as u32);
    // A client of `/events` sends nothing, so only keepalives show that it has disappeared.
    let _ = sockopt::set_tcp_keepidle(socket, CLIENT_TIMEOUT);
    let _ = sockopt::set_tcp_keepintvl(socket, CLIENT_TIMEOUT);
    let _ = sockopt::set_socket_keepalive(socket, true);
    let address = Some(stream.client());
    let server = tls.borrow_and_update().clone();
    let Some(server) = server else {
        return serve_http(stream, router, ClientInfo { address, ..ClientInfo::default() }, tls).await;
    };
    match timeout(CLIENT_TIMEOUT, server.acceptor().accept(stream)).await {
        Ok(Ok(stream)) => {
            let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let has_certificate = certificate.is_some();
            let subject = certificate.and_then(|der| certificate_subject(der));
            let client = ClientInfo { address, has_certificate, subject };
            serve_http(Box::new(stream), router, client, tls).await;
        }
        Ok(Err(error)) => tracing::debug!(%error, "TLS handshake with a REST API client failed"),
        Err(_) => {}
    }
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    router: Router,
    client: ClientInfo,
    mut tls: Tls,
) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(client.clone());
        router.call(request)
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(CLIENT_TIMEOUT);
    let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(stream), service));
    // Errors mean that the client disconnected or timed out, which needs no action.
    tokio::select! {
        biased;
        // The client was verified under the previous TLS settings, so it may only finish its current request.
        Ok(()) = tls.changed() => connection.as_mut().graceful_shutdown(),
        _ = connection.as_mut() => return,
    }
    let _ = connection.await;
}

/// The subject of the client's certificate, which the handshake has verified.
fn certificate_subject(certificate: &[u8]) -> Option<Arc<str>> {
    Some(x509_parser::parse_x509_certificate(certificate).ok()?.1.subject().to_string().into())
}
