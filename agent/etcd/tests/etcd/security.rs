//! Clusters that require a client certificate or a password.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use primacy_etcd::{Client, Config, Error, Notice, User};
use primacy_tls::{Files, ServerVerification, testing};

use crate::cluster::{Cluster, Security, new_directory, soon};

/// One self-signed certificate that serves as CA, server and client certificate, as in Patroni's tests.
fn certificate() -> Files {
    testing::self_signed_certificate(&new_directory(), "one", &[]).expect("a certificate")
}

fn tls(files: &Files) -> primacy_tls::Client {
    primacy_tls::Client::new(files.clone(), ServerVerification::Names, "h2").expect("a certificate")
}

#[tokio::test]
async fn tls_works_and_rejects_untrusted_clients() {
    let files = certificate();
    let shown = |path: &Option<std::path::PathBuf>| path.as_ref().expect("a path").display().to_string();
    let arguments = vec![
        format!("--cert-file={}", shown(&files.certificate)),
        format!("--key-file={}", shown(&files.key)),
        format!("--trusted-ca-file={}", shown(&files.trusted)),
        "--client-cert-auth".to_owned(),
    ];
    let cluster = Cluster::start_secured(Security { arguments, tls: Some(tls(&files)) }, 3).await;
    let client = cluster.client();
    let mut watch = client.watch("/a", 0, soon()).await.expect("a watch");
    client.put("/a", "1", None, soon()).await.expect("a put");
    assert!(matches!(watch.next().await, Notice::Events(_)));
    client.rotate("test another member");
    assert_eq!(client.read("/a", soon()).await.expect("a read").entries[0].value, b"1");

    let anonymous = Files { certificate: None, key: None, ..files.clone() };
    for (tls, why) in [(None, ""), (Some(tls(&anonymous)), ""), (Some(tls(&certificate())), "certificate")] {
        let client = Client::new(Config { tls, ..cluster.config(&[0]) }).expect("a client");
        let error = client.put("/a", "2", None, soon()).await.expect_err("the client is not trusted");
        assert!(
            matches!(&error, Error::NotSent { reason, .. } if reason.to_lowercase().contains(why)),
            "{error}"
        );
    }
    fs::remove_dir_all(files.key.expect("a key").parent().expect("its directory")).expect("clean up");
}

fn http(cluster: &Cluster, request: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(cluster.endpoint(0).to_string()).expect("connect to etcd");
    let length = body.len();
    write!(stream, "{request} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}").expect("ask etcd");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    assert!(answer.contains("200 OK"), "{request}: {answer}");
    answer
}

/// Calls etcd's user management through its JSON gateway.
fn administer(cluster: &Cluster, path: &str, body: &str) {
    http(cluster, &format!("POST /v3/auth/{path}"), body);
}

#[tokio::test]
async fn concurrent_requests_share_one_login() {
    let cluster = Cluster::start(1).await;
    cluster.client().put("/a", "0", None, soon()).await.expect("a put");
    administer(&cluster, "user/add", r#"{"name": "root", "password": "secret"}"#);
    administer(&cluster, "user/grant", r#"{"user": "root", "role": "root"}"#);
    administer(&cluster, "enable", "{}");
    let user = Some(User { name: "root".to_owned(), password: "secret".to_owned() });
    let config = Config { user, try_timeout: Duration::from_secs(5), ..cluster.config(&[0]) };
    let client = Client::new(config).expect("a client");
    let read = || client.read("/a", soon());
    tokio::try_join!(read(), read(), read()).expect("three reads");
    let metrics = http(&cluster, "GET /metrics", "");
    let counter = r#"grpc_server_started_total{grpc_method="Authenticate""#;
    let logins = metrics.lines().find(|line| line.starts_with(counter)).expect("etcd's counter");
    assert!(logins.ends_with(" 1"), "{logins}");
}

#[tokio::test]
async fn password_auth_works_and_renews_expired_tokens() {
    let arguments = vec!["--auth-token-ttl=1".to_owned()];
    let cluster = Cluster::start_secured(Security { arguments, tls: None }, 1).await;
    let of = |name: &str, password: &str| {
        let user = Some(User { name: name.to_owned(), password: password.to_owned() });
        // Password checks are slow, especially on a busy machine.
        let try_timeout = Duration::from_secs(5);
        Client::new(Config { user, try_timeout, ..cluster.config(&[0]) }).expect("a client")
    };
    let early = of("root", "secret");
    early.put("/a", "0", None, soon()).await.expect("authentication is not enabled yet");

    administer(&cluster, "user/add", r#"{"name": "root", "password": "secret"}"#);
    administer(&cluster, "user/grant", r#"{"user": "root", "role": "root"}"#);
    administer(&cluster, "user/add", r#"{"name": "guest", "password": "guest"}"#);
    administer(&cluster, "enable", "{}");
    let mut revision = early.put("/a", "1", None, soon()).await.expect("the client logs in").revision;
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_secs(3)).await;
        let mut watch = early.watch("/a", revision + 1, soon()).await.expect("a new token for a watch");
        tokio::time::sleep(Duration::from_secs(3)).await;
        revision = early.put("/a", "2", None, soon()).await.expect("a new token for a write").revision;
        assert!(matches!(watch.next().await, Notice::Events(_)), "a watch outlives its token");
    }

    let anonymous = cluster.client().put("/a", "3", None, soon()).await.expect_err("without a name");
    assert!(matches!(&anonymous, Error::Refused { .. }), "{anonymous}");
    let wrong = of("root", "wrong").put("/a", "3", None, soon()).await.expect_err("a wrong password");
    assert!(matches!(&wrong, Error::NotSent { reason, .. } if reason.contains("invalid user")), "{wrong}");
    let guest = of("guest", "guest");
    for error in [
        guest.put("/a", "3", None, soon()).await.expect_err("not permitted"),
        guest.watch("/a", 0, soon()).await.expect_err("not permitted"),
    ] {
        assert!(matches!(&error, Error::Refused { .. }), "{error}");
    }
    assert_eq!(early.read("/a", soon()).await.expect("a read").entries[0].value, b"2");
}
