//! The requests of a new member or proxy. It trusts only a server that has a certificate of the pinned CA.

use super::protocol::{Hello, Offer, PATH, Request};
use crate::credentials::pki::{Certificate, Pin};
use anyhow::{Context as _, anyhow, bail, ensure};
use hyper::Method;
use jiff::{SignedDuration, Timestamp};
use primacy_member::http::Connection;
use primacy_member::settings::Endpoint;
use primacy_tls::{Client, Files, ServerVerification};
use serde::de::DeserializeOwned;
use std::io::Write as _;
use std::net::IpAddr;
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::time::timeout;

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The member waits for unreachable etcd members before it answers.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(45);

/// The largest accepted difference between the clocks. It is well within the backdating of certificates.
const SKEW_MAX: SignedDuration = SignedDuration::from_mins(5);

/// A member that has presented the pinned CA.
pub(super) struct Session {
    pub endpoint: Endpoint,
    /// This host's address on the route to the member.
    pub local_ip: IpAddr,
    /// The member's own REST port, which differs from that of `endpoint` behind a proxy.
    pub rest_port: u16,
    tls: Client,
    /// `tls` reloads this file.
    _ca: NamedTempFile,
}

/// Why a member has made no offer.
pub(super) enum Refusal {
    /// Another member may make one.
    Unavailable(anyhow::Error),
    /// Every member would answer the same.
    Final(anyhow::Error),
}

impl Session {
    /// Fetches the CA's certificate without trusting the server, and compares it with a token's `pin`.
    pub(super) async fn open(endpoint: &Endpoint, pin: Pin) -> anyhow::Result<Session> {
        let mismatch = "its CA is not the one in the token, so the token was not sent; check the address, and that the token \
                        is from this cluster";
        Session::open_pinned(endpoint, pin, mismatch).await
    }

    /// Like [`Session::open`], with the error message for another CA.
    pub(crate) async fn open_pinned(
        endpoint: &Endpoint,
        pin: Pin,
        mismatch: &str,
    ) -> anyhow::Result<Session> {
        let unverified = Client::new(Files::default(), ServerVerification::Nothing, "http/1.1")?;
        let (local_ip, code, body) = exchange(&unverified, endpoint, Method::GET, PATH, "").await?;
        let hello = serde_json::from_str::<Hello>(&body).ok().filter(|_| code == 200);
        let hello = hello.with_context(|| {
            format!("this is not a database member of a cluster that `primacy init` has created (HTTP status {code})")
        })?;
        let ca = Certificate::parse(&hello.ca)?;
        ensure!(ca.pin == pin, "{mismatch}");
        check_clock(Timestamp::now(), hello.time)?;
        let mut file = NamedTempFile::new().context("could not create a temporary file")?;
        // Only the certificate that has been compared: the text could contain a second one.
        file.write_all(ca.pem().as_bytes())?;
        let files = Files { trusted: Some(file.path().to_owned()), ..Files::default() };
        // Only members have certificates of this CA, so the name under which the member is reached does not matter.
        let tls = Client::new(files, ServerVerification::Authority, "http/1.1")?;
        Ok(Session { endpoint: endpoint.clone(), local_ip, rest_port: hello.rest_port, tls, _ca: file })
    }

    /// Reads a JSON document from the verified member.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        let (_, code, body) = exchange(&self.tls, &self.endpoint, Method::GET, path, "").await?;
        serde_json::from_str(&body)
            .with_context(|| format!("invalid response to GET {path} (HTTP status {code})"))
    }

    /// Sends any request to the verified member, and returns the status code and the body of its response.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        authorization: Option<&str>,
        body: &str,
    ) -> anyhow::Result<(u16, String)> {
        let response = async {
            let connection = Connection::open(Some(&self.tls), &self.endpoint).await?;
            connection.fetch(method, path, authorization, body).await
        };
        Ok(timeout(RESPONSE_TIMEOUT, response).await.context("no response")??)
    }

    pub(super) async fn request(&self, request: &Request) -> Result<Offer, Refusal> {
        let body = serde_json::to_string(request).expect("a request is JSON");
        match exchange(&self.tls, &self.endpoint, Method::POST, PATH, &body)
            .await
            .map_err(Refusal::Unavailable)?
        {
            // The parser's message could quote a secret.
            (_, 200, body) => serde_json::from_str(&body).map_err(|_| {
                Refusal::Unavailable(anyhow!("its response is unreadable; install the same Primacy release"))
            }),
            (_, 403 | 409, body) => Err(Refusal::Final(anyhow!("{body}"))),
            (_, code, body) => Err(Refusal::Unavailable(anyhow!("{body} (HTTP status {code})"))),
        }
    }
}

async fn exchange(
    tls: &Client,
    to: &Endpoint,
    method: Method,
    path: &str,
    body: &str,
) -> anyhow::Result<(IpAddr, u16, String)> {
    let stream = primacy_net::connect_within(&to.address.host, to.address.port, CONNECT_TIMEOUT)
        .await
        .context("could not connect; check the address, the firewall, and that its agent is running")?;
    let local_ip = stream.local_addr()?.ip().to_canonical();
    let response = async {
        let connection = Connection::over(Some(tls), to, stream)
            .await
            .context("the TLS handshake failed; check that this is a member's REST port, by default 8008")?;
        // With TLS 1.3, a server refuses a client without a certificate only after the handshake.
        connection.fetch(method, path, None, body).await.context(
            "it closed the connection. If it has `restapi.verify_client: required`, set that to `optional` there, because \
             this host has no certificate. A new member needs that only until it has joined",
        )
    };
    let Ok(response) = timeout(RESPONSE_TIMEOUT, response).await else {
        bail!("no response within {} s", RESPONSE_TIMEOUT.as_secs());
    };
    response.map(|(code, body)| (local_ip, code, body))
}

fn check_clock(own: Timestamp, member: Timestamp) -> anyhow::Result<()> {
    ensure!(
        own.duration_since(member).abs() <= SKEW_MAX,
        "its clock shows {member:.0}, and this host's {own:.0}; certificates and tokens need clocks that agree within \
         {} minutes. Synchronize them, for example with `sudo timedatectl set-ntp true`",
        SKEW_MAX.as_mins()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credentials::pki::{self, Authority, MEMBER_CERTIFICATE, MEMBER_KEY};
    use primacy_member::settings::Pki;
    use primacy_tls::{ClientAuth, Server};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// Asks a server with a certificate of `signer`, which claims the CA `ca` and the time `time`, to admit a member.
    /// Returns the client's error and whether the server has received a `POST`.
    async fn join(pin: Pin, signer: &Authority, ca: String, time: Timestamp) -> (String, bool) {
        let dir = tempfile::tempdir().expect("a directory");
        signer.save(dir.path()).expect("a CA");
        pki::issue_first(&Pki::new(dir.path().to_owned(), Vec::new()), "a", Timestamp::now())
            .expect("a certificate");
        let [certificate, key] = [MEMBER_CERTIFICATE, MEMBER_KEY].map(|name| Some(dir.path().join(name)));
        let tls = Server::new(Files { certificate, key, ..Files::default() }, ClientAuth::Anybody)
            .expect("a server");
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint =
            format!("https://{}", listener.local_addr().expect("an address")).parse().expect("an endpoint");
        let hello = serde_json::to_string(&Hello { ca, time, rest_port: 1 }).expect("JSON");
        let server = async {
            loop {
                let Ok(mut stream) = tls.accept(listener.accept().await.expect("a client").0).await else {
                    continue;
                };
                let mut request = [0; 4096];
                if stream.read(&mut request).await.is_ok() && request.starts_with(b"POST") {
                    return (String::new(), true);
                }
                let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{hello}", hello.len());
                stream.write_all(response.as_bytes()).await.expect("a response");
            }
        };
        let client = async {
            let [token, name, address] = ["secret", "b", "b:1"].map(str::to_owned);
            let request = Request { token, name, address, witness: false, replace: false, claim: false };
            match Session::open(&endpoint, pin).await?.request(&request).await {
                Ok(_) => Ok(()),
                Err(Refusal::Unavailable(error) | Refusal::Final(error)) => Err(error),
            }
        };
        tokio::select! {
            biased;
            posted = server => posted,
            result = client => (format!("{:#}", result.expect_err("a failure")), false),
        }
    }

    #[tokio::test]
    async fn token_is_sent_only_to_a_server_of_the_pinned_ca_with_a_correct_clock() {
        let now = Timestamp::now();
        let [ours, other] = [(); 2].map(|()| Authority::generate(now).expect("a CA"));
        let our_ca = ours.certificate_pem();
        let other_ca = other.certificate_pem();
        assert!(join(ours.pin(), &ours, our_ca.to_owned(), now).await.1);
        for (signer, ca, time, expected) in [
            (&other, other_ca.to_owned(), now, "not the one in the token"),
            (&other, our_ca.to_owned(), now, "handshake failed"),
            (&other, format!("{our_ca}{other_ca}"), now, "handshake failed"),
            (&ours, our_ca.to_owned(), now + 2 * SKEW_MAX, "its clock shows"),
            (&ours, our_ca.to_owned(), now - 2 * SKEW_MAX, "its clock shows"),
        ] {
            let (error, posted) = join(ours.pin(), signer, ca, time).await;
            assert!(error.contains(expected) && !posted, "{expected}: {error}");
        }
    }
}
