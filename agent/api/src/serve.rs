//! Starts the server of the REST API.

use crate::routes::router;
use crate::state::Api;
use primacy_member::http::server::{self, AcceptGate, Tls};
use std::io;
use std::net::TcpListener;

/// Starts the server thread. It accepts connections once the returned gate is opened.
///
/// # Errors
/// If the thread cannot be created.
pub fn start(listener: TcpListener, api: Api, tls: Tls) -> io::Result<AcceptGate> {
    let backlog = i32::try_from(api.settings.get().rest.backlog).unwrap_or(i32::MAX);
    server::start(listener, backlog, router(api), tls)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::test_api;
    use axum::Router;
    use primacy_core::Event;
    use primacy_member::http;
    use primacy_member::http::server::start_bounded;
    use primacy_member::settings::{Endpoint, Rest};
    use primacy_member::status::events::LISTENERS_MAX;
    use primacy_tls::Server;
    use primacy_tls::{Files, ServerVerification, testing};
    use std::io::{BufRead, BufReader, Read, Write};
    use std::net::{SocketAddr, TcpStream};
    use std::path::PathBuf;
    use std::time::Duration;
    use tokio::sync::watch;

    /// Starts the API on a free port.
    fn rest(connections_max: usize) -> SocketAddr {
        start_api(test_api(""), connections_max)
    }

    fn start_api(api: Api, connections_max: usize) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a socket that doesn't block");
        let address = listener.local_addr().expect("an address");
        let tls = api.settings.get().rest.server().expect("a certificate");
        start_bounded(listener, router(api), watch::channel(tls).1, connections_max)
            .expect("a thread")
            .open();
        address
    }

    /// Connects and sends `request`.
    fn send(address: SocketAddr, request: &str) -> TcpStream {
        let mut stream = TcpStream::connect(address).expect("a connection");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        stream.set_write_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        stream.write_all(request.as_bytes()).expect("a request");
        stream
    }

    /// Reads until the server closes the connection.
    fn read_all(mut stream: TcpStream) -> String {
        let mut text = String::new();
        // A connection reset may follow the response.
        drop(stream.read_to_string(&mut text));
        text
    }

    const CHECK: &str = "GET /patroni HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";

    #[tokio::test(flavor = "current_thread")]
    async fn responds_while_the_event_loop_is_blocked() {
        let address = rest(8);
        // This blocks the test's only runtime thread until the response arrives.
        assert!(read_all(send(address, CHECK)).starts_with("HTTP/1.1 200"));
    }

    #[tokio::test]
    async fn connections_wait_until_a_gate_is_open() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a socket that doesn't block");
        let address = listener.local_addr().expect("an address");
        let [first, second] = ["first", "second"].map(|name| {
            let api = test_api(&format!("http_extra_headers: {{X-Agent: {name}}}"));
            start(listener.try_clone().expect("a socket"), api, watch::channel(None).1).expect("a thread")
        });
        let early = send(address, CHECK);
        std::thread::sleep(Duration::from_millis(100));
        first.open();
        assert!(read_all(early).contains("x-agent: first"));
        first.close().await;
        let between = send(address, CHECK);
        std::thread::sleep(Duration::from_millis(100));
        second.open();
        assert!(read_all(between).contains("x-agent: second"));
    }

    #[test]
    fn responses_include_extra_headers() {
        let api = test_api("http_extra_headers: {X-Frame-Options: DENY}, https_extra_headers: {X-Tls: y}");
        let answer = read_all(send(start_api(api, 8), CHECK)).to_lowercase();
        assert!(answer.contains("x-frame-options: deny") && !answer.contains("x-tls"), "{answer}");
    }

    #[test]
    fn extra_headers_do_not_replace_those_of_the_dashboard() {
        let api = test_api("http_extra_headers: {Content-Security-Policy: sandbox, X-Site: west}");
        let answer = read_all(send(start_api(api, 8), "GET /ui HTTP/1.0\r\n\r\n"));
        assert!(answer.contains("frame-ancestors 'none'") && answer.contains("x-site: west"), "{answer}");
        assert!(!answer.contains("sandbox"), "{answer}");
    }

    #[test]
    fn slow_clients_do_not_block_others() {
        let address = rest(4);
        let body = "POST /switchover HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\n{";
        let slow: Vec<_> =
            [body, body, body, "GET /pat", "", body].map(|request| send(address, request)).into();
        for _ in 0..slow.len() {
            assert!(read_all(send(address, CHECK)).starts_with("HTTP/1.1 200"));
        }
    }

    #[test]
    fn idle_connections_displace_no_health_check_of_a_witness_or_proxy() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a socket that doesn't block");
        let address = listener.local_addr().expect("an address");
        server::start(
            listener,
            server::BACKLOG_MIN,
            Router::new().fallback(async || ()),
            watch::channel(None).1,
        )
        .expect("a thread")
        .open();
        let mut check = send(address, "");
        let _idle: Vec<_> = (0..270).map(|_| send(address, "")).collect();
        assert!(read_all(send(address, CHECK)).starts_with("HTTP/1.1 200"), "all have been accepted");
        check.write_all(CHECK.as_bytes()).expect("a request");
        assert!(read_all(check).starts_with("HTTP/1.1 200"));
    }

    #[test]
    fn stalled_clients_are_disconnected() {
        let address = rest(8);
        let body = send(address, "POST /switchover HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\n{");
        let header = send(address, "GET /patroni HTTP/1.1\r\nHost:");
        let idle = send(address, "");
        let mut stalled = send(address, "");
        let cut_off = loop {
            if let Err(error) = stalled.write_all(b"GET /patroni HTTP/1.1\r\nHost: x\r\n\r\n") {
                break error;
            }
        };
        assert_ne!(cut_off.kind(), std::io::ErrorKind::WouldBlock, "it is never cut off");
        assert!(read_all(body).starts_with("HTTP/1.1 408"));
        assert_eq!((read_all(header).as_str(), read_all(idle).as_str()), ("", ""));
    }

    /// Creates a self-signed certificate in a new temporary directory.
    fn certificate(name: &str) -> (PathBuf, Files) {
        let directory = std::env::temp_dir().join(format!("primacy-rest-{}-{name}", std::process::id()));
        std::fs::create_dir_all(&directory).expect("a directory");
        let files = testing::self_signed_certificate(&directory, name, &[]).expect("a certificate");
        (directory, files)
    }

    #[tokio::test]
    async fn optional_client_certificate_is_required_for_changes() {
        let (directory, files) = certificate("one");
        let shown = |path: &Option<PathBuf>| path.as_ref().expect("a path").display().to_string();
        let api = test_api(&format!(
            "certfile: {0}, keyfile: {1}, cafile: {0}, verify_client: optional",
            shown(&files.certificate),
            shown(&files.key)
        ));
        let ours = api.settings.get().rest.clone();
        let port = start_api(api, 8).port();
        let anonymous =
            Rest { client_tls: Files { certificate: None, key: None, ..files.clone() }, ..ours.clone() };
        let address: Endpoint = format!("https://127.0.0.1:{port}").parse().expect("an endpoint");
        let ask = async |rest: &Rest| {
            let answer = http::command(rest, &address, "/switchover", "{}", http::RESPONSE_TIMEOUT).await;
            answer.map(|answer| (answer.code.as_u16(), answer.text)).expect("an answer")
        };
        assert_eq!(ask(&anonymous).await, (403, "client certificate required".to_owned()));
        assert_eq!(ask(&ours).await.0, 400, "the client is authorized, but the body is incomplete");
        assert!(http::get(&anonymous, &address, "/patroni").await.expect("an answer").status().is_success());

        let (other_directory, other) = certificate("other");
        let stranger = Rest { client_tls: other, ..ours.clone() };
        let refused = http::get(&stranger, &address, "/patroni").await.err();
        assert!(matches!(refused, Some(http::Error::NotSent(why)) if why.contains("certificate")));
        let insecure = Rest { check: ServerVerification::Nothing, ..anonymous };
        http::get(&insecure, &address, "/patroni").await.expect("the certificate is not verified");
        http::get(&ours, &Endpoint { tls: false, ..address }, "/patroni").await.expect_err("without TLS");
        [directory, other_directory].iter().for_each(|path| std::fs::remove_dir_all(path).expect("clean up"));
    }

    #[tokio::test]
    async fn enabling_tls_closes_plain_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a socket that doesn't block");
        let address = listener.local_addr().expect("an address");
        let api = test_api("");
        let (tls, current) = watch::channel(None);
        let (directory, files) = certificate("reload");
        let client = Rest { client_tls: files.clone(), ..api.settings.get().rest.clone() };
        start(listener, api, current).expect("a thread").open();
        let liveness = "GET /liveness HTTP/1.1\r\nHost: x\r\n\r\n";
        let mut kept_alive = BufReader::new(send(address, liveness));
        read_until(&mut kept_alive, "HTTP/1.1 ");

        tls.send_replace(Some(Server::new(files, client.clients).expect("a certificate")));
        let endpoint = format!("https://{address}").parse().expect("an endpoint");
        assert!(http::get(&client, &endpoint, "/patroni").await.expect("a response").status().is_success());
        let mut kept_alive = kept_alive.into_inner();
        drop(kept_alive.write_all(CHECK.as_bytes()));
        assert!(!read_all(kept_alive).contains("HTTP/1.1 "), "the plain connection is still served");
        std::fs::remove_dir_all(directory).expect("clean up");
    }

    const EVENTS: &str = "GET /events HTTP/1.0\r\n\r\n";

    /// Reads up to and including the first line that contains `end`.
    fn read_until(stream: &mut impl BufRead, end: &str) -> String {
        let mut text = String::new();
        while !text.lines().last().is_some_and(|line| line.contains(end)) {
            assert_ne!(stream.read_line(&mut text).expect("a line"), 0, "it ended with {text}");
        }
        text
    }

    #[test]
    fn event_stream_ends_when_the_feed_closes() {
        let api = test_api("");
        let events = api.status.events.clone();
        let address = start_api(api, 8);
        events.emit_core(&Event::ClaimedBootstrap, &Event::ClaimedBootstrap.to_string());
        let mut stream = BufReader::new(send(address, EVENTS));
        let head = read_until(&mut stream, "claimed_bootstrap");
        assert!(head.starts_with("HTTP/1.0 200") && head.contains("application/x-ndjson"), "{head}");
        events.emit_core(&Event::Stopped, &Event::Stopped.to_string());
        let line = read_until(&mut stream, "stopped");
        let id = serde_json::from_str::<serde_json::Value>(&line).expect("a line of JSON")["id"].as_u64();
        let one = |query: &str| read_all(send(address, &format!("GET /events?{query} HTTP/1.0\r\n\r\n")));
        let short = one(&format!("follow=false&since={}", id.expect("a number") - 1));
        assert!(short.ends_with(&line) && !short.contains("claimed"), "{short}");
        assert!(one("since=yesterday").starts_with("HTTP/1.0 400"));
        events.close();
        let mut rest = String::new();
        stream.read_to_string(&mut rest).expect("a clean end");
        assert_eq!(rest, "");
    }

    #[test]
    fn stalled_event_listeners_free_their_slots() {
        let api = test_api("");
        let events = api.status.events.clone();
        let address = start_api(api, 2 * LISTENERS_MAX);
        events.emit_core(&Event::Stopped, &Event::Stopped.to_string());
        let mut stalled: Vec<_> = (0..LISTENERS_MAX).map(|_| BufReader::new(send(address, EVENTS))).collect();
        stalled.iter_mut().for_each(|stream| drop(read_until(stream, "stopped")));
        assert!(read_all(send(address, EVENTS)).starts_with("HTTP/1.0 503"), "too many");
        assert!(read_all(send(address, CHECK)).starts_with("HTTP/1.1 200"), "others are answered");
        // The loop ends because a listener that falls behind the buffer is disconnected.
        let sentence = "x".repeat(64 << 10);
        while events.listen(None, false).is_none() {
            events.emit("noise", &sentence, &());
        }
        assert!(read_all(send(address, CHECK)).starts_with("HTTP/1.1 200"));
    }
}
