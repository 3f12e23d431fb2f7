//! A running proxy, fake servers and the packets that the tests exchange.

use primacy_forwarder::{Backend, Balance, Limits, Listener, Proxy, Route, Stats};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

/// Generous, so that a busy machine does not fail a test.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// A limit that no test reaches.
pub(crate) const NEVER: Duration = Duration::from_secs(3600);

pub(crate) const STARTUP: &[u8] = b"\0\0\0\x12\0\x03\0\0user\0app\0\0";
pub(crate) const SSL_REQUEST: &[u8] = b"\0\0\0\x08\x04\xd2\x16\x2f";
pub(crate) const GSS_REQUEST: &[u8] = b"\0\0\0\x08\x04\xd2\x16\x30";
pub(crate) const AUTHENTICATION_OK: &[u8] = b"R\0\0\0\x08\0\0\0\0";
/// A handshake message of three bytes, split into two records inside its header.
pub(crate) const CLIENT_HELLO: &[u8] = b"\x16\x03\x01\0\x02\x01\0\x16\x03\x01\0\x05\0\x03abc";

/// A CancelRequest with a key of `length` bytes.
pub(crate) fn cancel_request(length: usize) -> Vec<u8> {
    [&(12 + length as u32).to_be_bytes()[..], b"\x04\xd2\x16\x2e\0\0\0\x07", &vec![0xab; length]].concat()
}

/// An ErrorResponse with this SQLSTATE.
pub(crate) fn error(code: &str) -> Vec<u8> {
    let body = format!("SFATAL\0C{code}\0Mnot now\0\0");
    [b"E", &(body.len() as u32 + 4).to_be_bytes()[..], body.as_bytes()].concat()
}

pub(crate) fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting until {description}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, future).await.expect("timed out") })
}

/// A proxy with one port. Its timeouts never expire unless a test shortens them.
pub(crate) struct Rig {
    pub proxy: Proxy,
    pub address: SocketAddr,
}

impl Rig {
    pub(crate) fn new() -> Self {
        Self::with(|_| {})
    }

    pub(crate) fn with(adjust: impl FnOnce(&mut Limits)) -> Self {
        Self::balanced(Balance::default(), adjust)
    }

    pub(crate) fn balanced(balance: Balance, adjust: impl FnOnce(&mut Limits)) -> Self {
        let mut limits = Limits {
            hold_timeout: NEVER,
            connect_timeout: NEVER,
            startup_timeout: NEVER,
            max_connections: 1000,
            threads: 2,
            ..Limits::default()
        };
        adjust(&mut limits);
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let mut listener = Listener::new("test", socket);
        listener.balance = balance;
        Self { proxy: Proxy::start(vec![listener], limits).unwrap(), address }
    }

    pub(crate) fn route(&self, backends: &[&Fake]) {
        self.proxy.publish(0, route(backends, &[]));
    }

    /// Connects and sends `bytes`.
    pub(crate) fn client(&self, bytes: &[u8]) -> Peer {
        let mut client = Peer::new(TcpStream::connect(self.address).unwrap());
        client.send(bytes);
        client
    }

    /// Opens a session that must go to `server`, and returns the client's and the server's end.
    pub(crate) fn session(&self, server: &Fake) -> (Peer, Peer) {
        let mut client = self.client(STARTUP);
        let backend = server.admit(&mut client);
        (client, backend)
    }

    pub(crate) fn stats(&self) -> Stats {
        self.proxy.stats(0)
    }

    pub(crate) fn wait_held(&self, count: usize) {
        wait_until("connections are held", || self.stats().held == count);
    }

    pub(crate) fn wait_sessions(&self, count: usize) {
        wait_until("the sessions are counted", || {
            self.stats().sessions.iter().map(|(_, n)| n).sum::<usize>() == count
        });
    }
}

pub(crate) fn route(backends: &[&Fake], keep: &[&Fake]) -> Route {
    let list = |servers: &[&Fake]| servers.iter().map(|server| server.backend.clone()).collect();
    let mut route = Route::to(list(backends));
    route.keep = list(keep);
    route
}

/// A server that does only what the test tells it to.
pub(crate) struct Fake {
    pub backend: Backend,
    socket: TcpListener,
    _queue: Option<TcpStream>,
}

impl Fake {
    pub(crate) fn new(name: &str) -> Self {
        let server = Self::refusing(name);
        server.listen();
        server
    }

    /// A server whose port is reserved, but refuses connections until [`Fake::listen`].
    pub(crate) fn refusing(name: &str) -> Self {
        use rustix::net::{AddressFamily, SocketType, bind, socket};
        let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        bind(&socket, &SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let socket = TcpListener::from(socket);
        socket.set_nonblocking(true).unwrap();
        Self {
            backend: Backend::new(name, "127.0.0.1", socket.local_addr().unwrap().port()),
            socket,
            _queue: None,
        }
    }

    /// A server whose accept queue is full, so that the kernel drops connection attempts.
    pub(crate) fn unreachable(name: &str) -> Self {
        let server = Self::refusing(name);
        rustix::net::listen(&server.socket, 0).unwrap();
        Self { _queue: Some(TcpStream::connect(server.socket.local_addr().unwrap()).unwrap()), ..server }
    }

    pub(crate) fn listen(&self) {
        rustix::net::listen(&self.socket, 1024).unwrap();
    }

    pub(crate) fn try_accept(&self) -> Option<Peer> {
        self.socket.accept().ok().map(|(stream, _)| Peer::new(stream))
    }

    /// Accepts a connection, which must begin with `bytes`.
    pub(crate) fn accept(&self, bytes: &[u8]) -> Peer {
        let mut peer = None;
        wait_until("the server gets a connection", || {
            peer = self.try_accept();
            peer.is_some()
        });
        let mut peer = peer.unwrap();
        peer.expect(bytes);
        peer
    }

    /// Completes the startup of `client`, and returns the server's end.
    pub(crate) fn admit(&self, client: &mut Peer) -> Peer {
        let mut backend = self.accept(STARTUP);
        backend.tell(client, AUTHENTICATION_OK);
        backend
    }
}

/// One end of a connection.
pub(crate) struct Peer(pub TcpStream);

impl Peer {
    fn new(stream: TcpStream) -> Self {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self(stream)
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).unwrap();
    }

    #[track_caller]
    pub(crate) fn expect(&mut self, bytes: &[u8]) {
        let mut received = vec![0; bytes.len()];
        self.0.read_exact(&mut received).unwrap();
        assert!(received == bytes, "received {}", received[..received.len().min(100)].escape_ascii());
    }

    /// Sends `bytes`, which must be the next that `other` receives.
    #[track_caller]
    pub(crate) fn tell(&mut self, other: &mut Peer, bytes: &[u8]) {
        self.send(bytes);
        other.expect(bytes);
    }

    /// Reads until the connection is closed or reset.
    #[track_caller]
    pub(crate) fn rest(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let Err(error) = self.0.read_to_end(&mut bytes) {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        }
        bytes
    }

    /// Expects a well-formed ErrorResponse, and then the end of the connection.
    #[track_caller]
    pub(crate) fn expect_error(&mut self, code: &str, text: &str) {
        let bytes = self.rest();
        assert!(bytes.starts_with(b"E") && bytes.ends_with(b"\0\0"), "{}", bytes.escape_ascii());
        assert_eq!(bytes[1..5], (bytes.len() as u32 - 1).to_be_bytes());
        let body = String::from_utf8_lossy(&bytes[5..]);
        assert!(body.contains(&format!("\0C{code}\0")) && body.contains(text), "{body}");
    }

    /// Asserts that the connection stays open and silent for a moment.
    #[track_caller]
    pub(crate) fn expect_silence(&mut self) {
        self.0.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        assert_eq!(self.0.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
        self.0.set_read_timeout(Some(TIMEOUT)).unwrap();
    }
}

/// Checks that a session carries bytes in both directions.
#[track_caller]
pub(crate) fn round_trip((client, backend): &mut (Peer, Peer)) {
    client.tell(backend, b"query");
    backend.tell(client, b"result");
}
