//! Tests of client and server against each other, with certificates from `openssl`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::files::check_validity;
use crate::{Client, ClientAuth, Files, Secret, Server, ServerVerification, has_client_certificate, testing};

/// A temporary directory that is removed when it is dropped.
struct TempDir(PathBuf);

impl TempDir {
    fn new(name: &str) -> TempDir {
        let path = std::env::temp_dir().join(format!("primacy-tls-{}-{name}", std::process::id()));
        fs::create_dir_all(&path).expect("a directory");
        TempDir(path)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    fn openssl(&self, arguments: &str) {
        let done = Command::new("openssl").current_dir(&self.0).args(arguments.split(' ')).output();
        let done = done.expect("these tests need openssl");
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }

    fn own(&self, name: &str) -> Files {
        testing::self_signed_certificate(&self.0, name, &[]).expect("a certificate")
    }

    /// A certificate for `localhost` that the authority `by` has signed.
    fn signed(&self, name: &str, by: &str) -> Files {
        self.openssl(&format!(
            "req -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.csr"
        ));
        fs::write(self.file("names"), "subjectAltName=DNS:localhost").expect("a file");
        self.openssl(&format!(
            "x509 -req -in {name}.csr -CA {by}.crt -CAkey {by}.key -CAcreateserial -days 30 -extfile names -out {name}.crt"
        ));
        let file = |end: &str| Some(self.file(&format!("{name}.{end}")));
        Files {
            trusted: Some(self.file(&format!("{by}.crt"))),
            certificate: file("crt"),
            key: file("key"),
            password: None,
        }
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Exchanges one byte in each direction over a new connection. Returns whether the client presented a
/// certificate.
async fn exchange(server: &Server, client: &Client, host: &str) -> io::Result<bool> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let stream = TcpStream::connect(listener.local_addr()?).await?;
    let serve = async {
        let mut stream = server.accept(listener.accept().await?.0).await?;
        stream.write_all(b"x").await?;
        stream.read_u8().await?;
        io::Result::Ok(has_client_certificate(&stream))
    };
    let ask = async {
        let mut stream = client.connect(host, stream).await?;
        stream.read_u8().await?;
        stream.write_all(b"x").await?;
        stream.flush().await
    };
    let (served, asked) = tokio::join!(serve, ask);
    asked.and(served)
}

fn client(files: &Files, check: ServerVerification) -> Client {
    Client::new(files.clone(), check, "http/1.1").expect("a client")
}

fn server(files: &Files, clients: ClientAuth) -> Server {
    Server::new(files.clone(), clients).expect("a server")
}

#[tokio::test]
async fn one_self_signed_certificate_serves_as_authority_server_and_client() {
    let dir = TempDir::new("one");
    let files = dir.own("one");
    let server = server(&files, ClientAuth::MustProve);
    for host in ["localhost", "127.0.0.1"] {
        assert!(
            exchange(&server, &client(&files, ServerVerification::Names), host)
                .await
                .expect("a byte in each direction")
        );
    }
    let error =
        exchange(&server, &client(&files, ServerVerification::Names), "::1").await.expect_err("another name");
    assert!(error.to_string().contains("not valid for name"), "{error}");
    assert!(
        exchange(&server, &client(&files, ServerVerification::Authority), "[::1]")
            .await
            .expect("the name is not checked")
    );
}

#[tokio::test]
async fn accepts_only_certificates_of_the_trusted_authority() {
    let dir = TempDir::new("authority");
    dir.own("authority");
    dir.own("stranger");
    let a = dir.signed("a", "authority");
    let b = dir.signed("b", "authority");
    let foreign = dir.signed("foreign", "stranger");
    let anonymous = Files { certificate: None, key: None, ..b.clone() };
    let required = server(&a, ClientAuth::MustProve);
    let optional = server(&a, ClientAuth::MayProve);
    assert!(
        exchange(&required, &client(&b, ServerVerification::Names), "localhost")
            .await
            .expect("a client of the same authority")
    );
    assert!(
        exchange(&required, &client(&anonymous, ServerVerification::Names), "localhost").await.is_err(),
        "a certificate is required"
    );
    assert!(
        !exchange(&optional, &client(&anonymous, ServerVerification::Names), "localhost")
            .await
            .expect("a certificate is optional")
    );
    let disguised = Files { trusted: b.trusted.clone(), ..foreign.clone() };
    assert!(exchange(&optional, &client(&disguised, ServerVerification::Names), "localhost").await.is_err());
    for check in [ServerVerification::Names, ServerVerification::Authority] {
        let error =
            exchange(&optional, &client(&foreign, check), "localhost").await.expect_err("not its authority");
        assert!(error.to_string().contains("UnknownIssuer"), "{error}");
    }
    let error = exchange(&optional, &client(&b, ServerVerification::Names), "other.example")
        .await
        .expect_err("another name");
    assert!(error.to_string().contains("not valid for name"), "{error}");
    assert!(
        !exchange(&optional, &client(&anonymous, ServerVerification::Authority), "other.example")
            .await
            .expect("the name is not checked")
    );
}

#[test]
fn directly_trusted_certificate_must_be_within_its_validity_period() {
    let dir = TempDir::new("time");
    let certificate = &dir.own("one").trusted().expect("a certificate")[0];
    let now = UnixTime::now().as_secs();
    let days = 24 * 3600;
    let at = |seconds| check_validity(certificate, UnixTime::since_unix_epoch(Duration::from_secs(seconds)));
    assert_eq!(at(now + 29 * days), Ok(()));
    assert_eq!(at(now + 31 * days), Err(CertificateError::Expired.into()));
    assert_eq!(at(now - days), Err(CertificateError::NotValidYet.into()));
}

#[test]
fn decrypts_keys_with_each_openssl_cipher() {
    let dir = TempDir::new("closed");
    let good = dir.own("good");
    for (number, cipher) in ["-v2 aes-256-cbc", "-v2 des3", "-scrypt"].iter().enumerate() {
        let name = format!("{number}.key");
        dir.openssl(&format!("pkcs8 -topk8 -in good.key {cipher} -passout pass:x -out {name}"));
        let files = |word: &str| Files {
            key: Some(dir.file(&name)),
            password: Some(Secret(word.into())),
            ..good.clone()
        };
        let opened = |word| Client::new(files(word), ServerVerification::Authority, "h2").map(drop);
        assert!(opened("x").is_ok() && opened("y").is_err(), "{cipher}: {:?}", opened("x"));
    }
}

#[test]
fn errors_name_the_file_and_the_reason() {
    let dir = TempDir::new("wrong");
    let good = dir.own("good");
    let other = dir.own("other");
    dir.openssl("pkey -in good.key -aes256 -passout pass:x -out closed.key");
    fs::write(dir.file("empty"), "").expect("a file");
    let file = |name: &str| Some(dir.file(name));
    let closed = |password: &str| Files {
        key: file("closed.key"),
        password: Some(Secret(password.into())),
        ..good.clone()
    };
    let wrong = [
        (Files { key: other.key, ..good.clone() }, "other.key", "keys may not be consistent"),
        (Files { key: file("closed.key"), ..good.clone() }, "closed.key", "the key is encrypted"),
        (closed("y"), "closed.key", "does not decrypt"),
        (Files { key: file("empty"), ..good.clone() }, "empty", "contains no PEM private key"),
        (Files { key: None, ..good.clone() }, "good.crt", "contains no PEM private key"),
        (Files { certificate: file("empty"), ..good.clone() }, "empty", "contains no PEM certificate"),
        (Files { trusted: file("none"), ..good.clone() }, "none", "No such file"),
    ];
    for (files, name, reason) in wrong {
        let check_error = |error: crate::Error| {
            assert_eq!(Path::new(&error.file).file_name(), Some(name.as_ref()), "{error}");
            assert!(error.reason.contains(reason), "{error}");
        };
        check_error(Client::new(files.clone(), ServerVerification::Authority, "h2").expect_err(reason));
        check_error(Server::new(files, ClientAuth::MustProve).expect_err(reason));
    }
    assert!(format!("{:?}", closed("x")).contains("(a password)"));
    Server::new(closed("x"), ClientAuth::Anybody).expect("its password");
    let anyone =
        Server::new(Files { trusted: None, ..good }, ClientAuth::MayProve).expect_err("no trusted file");
    assert!(anyone.reason.contains("requires a CA file"), "{anyone}");
    Server::new(Files::default(), ClientAuth::Anybody).expect_err("no certificate");
}

#[tokio::test]
async fn reload_applies_a_renewed_certificate_unless_it_has_expired() {
    let dir = TempDir::new("renewed");
    let files = dir.own("one");
    let server = Server::new(files.clone(), ClientAuth::Anybody).expect("a server");
    let trusting = || client(&files, ServerVerification::Names);
    let old = trusting();
    dir.openssl("x509 -in one.crt -signkey one.key -days -1 -out expired.crt");
    fs::rename(dir.file("expired.crt"), dir.file("one.crt")).expect("renamed");
    assert_eq!(files.check_dates().expect_err("expired").reason, "the certificate has expired; renew it");
    server.reload();
    exchange(&server, &old, "localhost").await.expect("the previous certificate stays in use");
    dir.own("one");
    server.reload();
    exchange(&server, &trusting(), "localhost").await.expect("the new certificate is in use");
    let why = exchange(&server, &old, "localhost").await.expect_err("an unknown issuer").to_string();
    assert!(why.contains("UnknownIssuer"), "{why}");
}
