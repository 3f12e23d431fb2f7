//! Connections of the REST interface, on a thread of their own: whatever others ask, and however often, the thread that
//! keeps the lease doesn't wait for it.

use super::origin::Origin;
use super::{Api, PATIENCE, answer};
use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use primacy_tls::{Server, has_proved};
use rustix::net::sockopt;
use std::collections::VecDeque;
use std::io;
use std::net::TcpListener;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

/// More than any set of load balancers opens.
const CONNECTIONS_MAX: usize = 256;

/// The pause after a failure: most often there are no file descriptors left.
const PAUSE: Duration = Duration::from_millis(100);

/// How long requests that are under way may take when the door is closed.
const LAST_ANSWERS: Duration = Duration::from_millis(100);

/// Whether connections are taken. Those that aren't wait in the kernel, for this agent or the next.
#[derive(Clone)]
pub struct AcceptGate(watch::Sender<Stage>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    NotYet,
    Open,
    Closed,
}

impl AcceptGate {
    /// Lets requests in, unless it was closed.
    pub fn open(&self) {
        self.0.send_modify(|stage| *stage = Stage::Open.max(*stage));
    }

    /// For good. Waits a moment for the answers that are under way.
    pub async fn close(&self) {
        self.0.send_replace(Stage::Closed);
        let _ = timeout(LAST_ANSWERS, self.0.closed()).await;
    }
}

/// Answers for as long as the door is open, which it isn't yet.
///
/// # Errors
/// If there is no thread to be had.
pub fn start(listener: TcpListener, api: Api, tls: Option<Server>) -> io::Result<AcceptGate> {
    start_bounded(listener, api, tls, CONNECTIONS_MAX)
}

fn start_bounded(
    listener: TcpListener,
    api: Api,
    tls: Option<Server>,
    connections_max: usize,
) -> io::Result<AcceptGate> {
    let (door, stage) = watch::channel(Stage::NotYet);
    let serve = move || {
        loop {
            let served = catch_unwind(AssertUnwindSafe(|| {
                serve(&listener, &api, &tls, connections_max, stage.clone())
            }));
            match served {
                Ok(Ok(())) => return,
                Ok(Err(error)) => tracing::error!(%error, "REST has failed, begins again"),
                Err(_) => tracing::error!("REST has panicked, begins again"),
            }
            std::thread::sleep(PAUSE);
        }
    };
    std::thread::Builder::new().name("rest".to_owned()).spawn(serve).map(|_| AcceptGate(door))
}

fn serve(
    listener: &TcpListener,
    api: &Api,
    tls: &Option<Server>,
    connections_max: usize,
    stage: watch::Receiver<Stage>,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = listener.try_clone()?;
    runtime.block_on(accept(listener, api.clone(), tls.clone(), connections_max, stage))
}

async fn accept(
    listener: TcpListener,
    api: Api,
    tls: Option<Server>,
    connections_max: usize,
    mut stage: watch::Receiver<Stage>,
) -> io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let router = Router::new().fallback(answer).with_state(api);
    let mut connections = JoinSet::new();
    let mut oldest_first: VecDeque<AbortHandle> = VecDeque::new();
    while *stage.borrow_and_update() != Stage::Closed {
        let open = *stage.borrow() == Stage::Open;
        let accepted = tokio::select! {
            biased;
            Ok(()) = stage.changed() => continue,
            Some(ended) = connections.join_next() => {
                if ended.is_err_and(|error: tokio::task::JoinError| error.is_panic()) {
                    tracing::error!("an answer of REST has panicked");
                }
                continue;
            }
            accepted = listener.accept(), if open => accepted,
            else => break,
        };
        match accepted {
            Ok((stream, _)) => {
                oldest_first.retain(|connection| !connection.is_finished());
                // Who is slow or idle makes room: a health check is done long before it is the oldest.
                if oldest_first.len() >= connections_max
                    && let Some(oldest) = oldest_first.pop_front()
                {
                    oldest.abort();
                }
                oldest_first.push_back(connections.spawn(answer_all(stream, router.clone(), tls.clone())));
            }
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
    while connections.join_next().await.is_some() {}
    Ok(())
}

/// The client has shown a certificate, and it is a good one.
#[derive(Clone, Copy, Debug)]
pub struct Proved;

async fn answer_all(stream: TcpStream, router: Router, tls: Option<Server>) {
    // It only costs time if these can't be had.
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_tcp_user_timeout(&stream, PATIENCE.as_millis() as u32);
    // Who listens to events says nothing: one that is gone is found by this.
    let _ = sockopt::set_tcp_keepidle(&stream, PATIENCE);
    let _ = sockopt::set_tcp_keepintvl(&stream, PATIENCE);
    let _ = sockopt::set_socket_keepalive(&stream, true);
    let router = match stream.peer_addr() {
        Ok(from) => router.layer(Extension(Origin(from.ip().to_canonical()))),
        Err(_) => router,
    };
    let Some(tls) = tls else { return talk(stream, router).await };
    match timeout(PATIENCE, tls.accept(stream)).await {
        Ok(Ok(stream)) if has_proved(&stream) => talk(stream, router.layer(Extension(Proved))).await,
        Ok(Ok(stream)) => talk(stream, router).await,
        Ok(Err(error)) => tracing::debug!(%error, "no TLS with a client of REST"),
        Err(_) => {}
    }
}

async fn talk(stream: impl AsyncRead + AsyncWrite + Unpin, router: Router) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(PATIENCE);
    // A client that goes away early is its own business.
    let _ = http.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router)).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::api;
    use crate::config::Rest;
    use crate::http;
    use crate::status::events::LISTENERS_MAX;
    use primacy_core::Event;
    use primacy_tls::{Check, Files, trial};
    use std::io::{BufRead, BufReader, Read, Write};
    use std::net::{SocketAddr, TcpStream};
    use std::path::PathBuf;

    /// REST on a free port.
    fn rest(connections_max: usize) -> SocketAddr {
        rest_of(api(""), connections_max)
    }

    fn rest_of(api: Api, connections_max: usize) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a socket that doesn't block");
        let address = listener.local_addr().expect("an address");
        let tls = api.settings.rest.server().expect("a certificate");
        start_bounded(listener, api, tls, connections_max).expect("a thread").open();
        address
    }

    /// A connection on which this much was said.
    fn said(address: SocketAddr, words: &str) -> TcpStream {
        let mut stream = TcpStream::connect(address).expect("a connection");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        stream.set_write_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        stream.write_all(words.as_bytes()).expect("a request");
        stream
    }

    /// All that is answered until the end of the connection.
    fn answered(mut stream: TcpStream) -> String {
        let mut text = String::new();
        // An answer may be followed by a reset.
        drop(stream.read_to_string(&mut text));
        text
    }

    const CHECK: &str = "GET /patroni HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";

    #[tokio::test(flavor = "current_thread")]
    async fn answers_need_nothing_of_the_thread_that_keeps_the_lease() {
        let address = rest(8);
        // Nothing else runs on this thread until the answer is there.
        assert!(answered(said(address, CHECK)).starts_with("HTTP/1.1 200"));
    }

    #[tokio::test]
    async fn who_comes_between_two_agents_is_answered_by_the_second() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a socket that doesn't block");
        let address = listener.local_addr().expect("an address");
        let [first, second] = ["first", "second"].map(|name| {
            let api = api(&format!("http_extra_headers: {{X-Agent: {name}}}"));
            start(listener.try_clone().expect("a socket"), api, None).expect("a thread")
        });
        let early = said(address, CHECK);
        std::thread::sleep(PAUSE);
        first.open();
        assert!(answered(early).contains("x-agent: first"));
        first.close().await;
        let between = said(address, CHECK);
        std::thread::sleep(PAUSE);
        second.open();
        assert!(answered(between).contains("x-agent: second"));
    }

    #[test]
    fn answers_have_what_the_user_wants_in_their_headers() {
        let api = api("http_extra_headers: {X-Frame-Options: DENY}, https_extra_headers: {X-Tls: y}");
        let answer = answered(said(rest_of(api, 8), CHECK)).to_lowercase();
        assert!(answer.contains("x-frame-options: deny") && !answer.contains("x-tls"), "{answer}");
    }

    #[test]
    fn slow_clients_keep_nobody_from_an_answer() {
        let address = rest(4);
        let body = "POST /switchover HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\n{";
        let slow: Vec<_> = [body, body, body, "GET /pat", "", body].map(|words| said(address, words)).into();
        for _ in 0..slow.len() {
            assert!(answered(said(address, CHECK)).starts_with("HTTP/1.1 200"));
        }
    }

    #[test]
    fn who_does_not_finish_a_request_or_take_its_answer_is_cut_off() {
        let address = rest(8);
        let body = said(address, "POST /switchover HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\n{");
        let header = said(address, "GET /patroni HTTP/1.1\r\nHost:");
        let idle = said(address, "");
        let mut deaf = said(address, "");
        let cut_off = loop {
            if let Err(error) = deaf.write_all(b"GET /patroni HTTP/1.1\r\nHost: x\r\n\r\n") {
                break error;
            }
        };
        assert_ne!(cut_off.kind(), std::io::ErrorKind::WouldBlock, "it is never cut off");
        assert!(answered(body).starts_with("HTTP/1.1 408"));
        assert_eq!((answered(header).as_str(), answered(idle).as_str()), ("", ""));
    }

    /// One certificate, in a directory of the test's own.
    fn certificate(name: &str) -> (PathBuf, Files) {
        let directory = std::env::temp_dir().join(format!("primacy-rest-{}-{name}", std::process::id()));
        std::fs::create_dir_all(&directory).expect("a directory");
        let files = trial::certificate(&directory, name, &[]).expect("a certificate");
        (directory, files)
    }

    #[tokio::test]
    async fn with_tls_everybody_may_look_and_who_shows_a_certificate_may_change_something() {
        let (directory, files) = certificate("one");
        let shown = |path: &Option<PathBuf>| path.as_ref().expect("a path").display().to_string();
        let api = api(&format!(
            "certfile: {0}, keyfile: {1}, cafile: {0}, verify_client: optional",
            shown(&files.certificate),
            shown(&files.key)
        ));
        let ours = api.settings.rest.clone();
        let port = rest_of(api, 8).port();
        let nobody =
            Rest { client_tls: Files { certificate: None, key: None, ..files.clone() }, ..ours.clone() };
        let address = format!("https://127.0.0.1:{port}").parse().expect("an endpoint");
        let ask =
            async |rest: &Rest| http::post(rest, &address, "/switchover", "{}").await.expect("an answer");
        assert_eq!(ask(&nobody).await, (403, "client certificate required".to_owned()));
        assert_eq!(ask(&ours).await.0, 400, "it is let in, and has asked for nothing");
        assert!(http::get(&nobody, &address, "/patroni").await.expect("an answer").status().is_success());

        let (elsewhere, other) = certificate("other");
        let stranger = Rest { client_tls: other, ..ours.clone() };
        let refused = http::get(&stranger, &address, "/patroni").await.err();
        assert!(matches!(refused, Some(http::Error::NotSent(why)) if why.contains("certificate")));
        let careless = Rest { check: Check::Nothing, ..nobody };
        http::get(&careless, &address, "/patroni").await.expect("it looks at nothing");
        http::get(&ours, &format!("127.0.0.1:{port}").parse().expect("an endpoint"), "/patroni")
            .await
            .expect_err("without TLS");
        [directory, elsewhere].iter().for_each(|place| std::fs::remove_dir_all(place).expect("clean up"));
    }

    const EVENTS: &str = "GET /events HTTP/1.0\r\n\r\n";

    /// What is told on a stream until a line with `end`.
    fn told(stream: &mut impl BufRead, end: &str) -> String {
        let mut text = String::new();
        while !text.lines().last().is_some_and(|line| line.contains(end)) {
            assert_ne!(stream.read_line(&mut text).expect("a line"), 0, "it ended with {text}");
        }
        text
    }

    #[test]
    fn events_are_a_stream_of_lines_that_ends_with_the_agent() {
        let api = api("");
        let (events, address) = (api.board.events.clone(), rest_of(api, 8));
        events.emit_core(&Event::ClaimedBootstrap);
        let mut stream = BufReader::new(said(address, EVENTS));
        let head = told(&mut stream, "claimed_bootstrap");
        assert!(head.starts_with("HTTP/1.0 200") && head.contains("application/x-ndjson"), "{head}");
        events.emit_core(&Event::Stopped);
        let line = told(&mut stream, "stopped");
        let id = serde_json::from_str::<serde_json::Value>(&line).expect("a line of JSON")["id"].as_u64();
        let one = |query: &str| answered(said(address, &format!("GET /events?{query} HTTP/1.0\r\n\r\n")));
        let short = one(&format!("follow=false&since={}", id.expect("a number") - 1));
        assert!(short.ends_with(&line) && !short.contains("claimed"), "{short}");
        assert!(one("since=yesterday").starts_with("HTTP/1.0 400"));
        events.close();
        let mut rest = String::new();
        stream.read_to_string(&mut rest).expect("an end in order");
        assert_eq!(rest, "");
    }

    #[test]
    fn who_listens_and_does_not_read_makes_room() {
        let api = api("");
        let (events, address) = (api.board.events.clone(), rest_of(api, 2 * LISTENERS_MAX));
        events.emit_core(&Event::Stopped);
        let mut deaf: Vec<_> = (0..LISTENERS_MAX).map(|_| BufReader::new(said(address, EVENTS))).collect();
        deaf.iter_mut().for_each(|stream| drop(told(stream, "stopped")));
        assert!(answered(said(address, EVENTS)).starts_with("HTTP/1.0 503"), "too many");
        assert!(answered(said(address, CHECK)).starts_with("HTTP/1.1 200"), "others are answered");
        // Nothing is kept for them, so this has an end.
        let sentence = "x".repeat(64 << 10);
        while events.listen(None, false).is_none() {
            events.emit("noise", &sentence, &());
        }
        assert!(answered(said(address, CHECK)).starts_with("HTTP/1.1 200"));
    }
}
