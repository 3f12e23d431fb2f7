//! Both ends against each other, with certificates as openssl makes them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::{
    Client, ClientAuth, Files, Secret, Server, ServerVerification, has_client_certificate, testing, verify,
};

/// A directory that is gone after the test.
struct Place(PathBuf);

impl Place {
    fn new(name: &str) -> Place {
        let path = std::env::temp_dir().join(format!("primacy-tls-{}-{name}", std::process::id()));
        fs::create_dir_all(&path).expect("a directory");
        Place(path)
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

impl Drop for Place {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Says one word each way over a new connection. Whether the client has proved who it is, or what went wrong first.
async fn talk(server: &Server, client: &Client, host: &str) -> io::Result<bool> {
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
async fn one_certificate_that_signed_itself_serves_for_everything() {
    let place = Place::new("one");
    let files = place.own("one");
    let server = server(&files, ClientAuth::MustProve);
    for host in ["localhost", "127.0.0.1"] {
        assert!(
            talk(&server, &client(&files, ServerVerification::Names), host).await.expect("a word each way")
        );
    }
    let error =
        talk(&server, &client(&files, ServerVerification::Names), "::1").await.expect_err("another name");
    assert!(error.to_string().contains("not valid for name"), "{error}");
    assert!(
        talk(&server, &client(&files, ServerVerification::Authority), "[::1]")
            .await
            .expect("any name will do")
    );
}

#[tokio::test]
async fn who_an_authority_has_signed_is_believed_and_nobody_else() {
    let place = Place::new("authority");
    let (_, _) = (place.own("authority"), place.own("stranger"));
    let (a, b) = (place.signed("a", "authority"), place.signed("b", "authority"));
    let foreign = place.signed("foreign", "stranger");
    let nobody = Files { certificate: None, key: None, ..b.clone() };
    let strict = server(&a, ClientAuth::MustProve);
    let polite = server(&a, ClientAuth::MayProve);
    assert!(talk(&strict, &client(&b, ServerVerification::Names), "localhost").await.expect("one of them"));
    assert!(
        talk(&strict, &client(&nobody, ServerVerification::Names), "localhost").await.is_err(),
        "it has to prove it"
    );
    assert!(!talk(&polite, &client(&nobody, ServerVerification::Names), "localhost").await.expect("it may"));
    let disguised = Files { trusted: b.trusted.clone(), ..foreign.clone() };
    assert!(talk(&polite, &client(&disguised, ServerVerification::Names), "localhost").await.is_err());
    for check in [ServerVerification::Names, ServerVerification::Authority] {
        let error =
            talk(&polite, &client(&foreign, check), "localhost").await.expect_err("not its authority");
        assert!(error.to_string().contains("UnknownIssuer"), "{error}");
    }
    let error = talk(&polite, &client(&b, ServerVerification::Names), "other.example")
        .await
        .expect_err("another name");
    assert!(error.to_string().contains("not valid for name"), "{error}");
    assert!(
        !talk(&polite, &client(&nobody, ServerVerification::Authority), "other.example")
            .await
            .expect("any name will do")
    );
}

#[test]
fn a_certificate_that_is_trusted_itself_has_its_time_too() {
    let place = Place::new("time");
    let certificate = &place.own("one").trusted().expect("a certificate")[0];
    let (now, days) = (UnixTime::now().as_secs(), 24 * 3600);
    let at = |seconds| verify::valid(certificate, UnixTime::since_unix_epoch(Duration::from_secs(seconds)));
    assert_eq!(at(now + 29 * days), Ok(()));
    assert_eq!(at(now + 31 * days), Err(CertificateError::Expired.into()));
    assert_eq!(at(now - days), Err(CertificateError::NotValidYet.into()));
}

#[test]
fn keys_are_opened_however_openssl_has_closed_them() {
    let place = Place::new("closed");
    let good = place.own("good");
    for (number, cipher) in ["-v2 aes-256-cbc", "-v2 des3", "-scrypt"].iter().enumerate() {
        let name = format!("{number}.key");
        place.openssl(&format!("pkcs8 -topk8 -in good.key {cipher} -passout pass:x -out {name}"));
        let files = |word: &str| Files {
            key: Some(place.file(&name)),
            password: Some(Secret(word.into())),
            ..good.clone()
        };
        let opened = |word| Client::new(files(word), ServerVerification::Authority, "h2").map(drop);
        assert!(opened("x").is_ok() && opened("y").is_err(), "{cipher}: {:?}", opened("x"));
    }
}

#[test]
fn what_is_wrong_with_the_files_is_told() {
    let place = Place::new("wrong");
    let (good, other) = (place.own("good"), place.own("other"));
    place.openssl("pkey -in good.key -aes256 -passout pass:x -out closed.key");
    fs::write(place.file("empty"), "").expect("a file");
    let file = |name: &str| Some(place.file(name));
    let closed = |password: &str| Files {
        key: file("closed.key"),
        password: Some(Secret(password.into())),
        ..good.clone()
    };
    let wrong = [
        (Files { key: other.key, ..good.clone() }, "other.key", "keys may not be consistent"),
        (Files { key: file("closed.key"), ..good.clone() }, "closed.key", "its key is encrypted"),
        (closed("y"), "closed.key", "the password isn't"),
        (Files { key: file("empty"), ..good.clone() }, "empty", "there is no key in it"),
        (Files { key: None, ..good.clone() }, "good.crt", "there is no key in it"),
        (Files { certificate: file("empty"), ..good.clone() }, "empty", "there is no certificate in it"),
        (Files { trusted: file("none"), ..good.clone() }, "none", "No such file"),
    ];
    for (files, name, reason) in wrong {
        let told = |error: crate::Error| {
            assert_eq!(Path::new(&error.file).file_name(), Some(name.as_ref()), "{error}");
            assert!(error.reason.contains(reason), "{error}");
        };
        told(Client::new(files.clone(), ServerVerification::Authority, "h2").expect_err(reason));
        told(Server::new(files, ClientAuth::MustProve).expect_err(reason));
    }
    assert!(format!("{:?}", closed("x")).contains("(a password)"));
    Server::new(closed("x"), ClientAuth::Anybody).expect("its password");
    let anyone =
        Server::new(Files { trusted: None, ..good }, ClientAuth::MayProve).expect_err("the whole world");
    assert!(anyone.reason.contains("no file says whose"), "{anyone}");
    Server::new(Files::default(), ClientAuth::Anybody).expect_err("no certificate");
}

#[tokio::test]
async fn a_renewed_certificate_counts_at_once_unless_it_has_expired() {
    let place = Place::new("renewed");
    let files = place.own("one");
    let server = Server::new(files.clone(), ClientAuth::Anybody).expect("a server");
    let trusting = || client(&files, ServerVerification::Names);
    let old = trusting();
    place.openssl("x509 -in one.crt -signkey one.key -days -1 -out expired.crt");
    fs::rename(place.file("expired.crt"), place.file("one.crt")).expect("renamed");
    assert_eq!(files.check_dates().expect_err("expired").reason, "it has expired: renew it");
    server.reload();
    talk(&server, &old, "localhost").await.expect("it goes on with the one before");
    place.own("one");
    server.reload();
    talk(&server, &trusting(), "localhost").await.expect("it shows the new one");
    let why = talk(&server, &old, "localhost").await.expect_err("a stranger").to_string();
    assert!(why.contains("UnknownIssuer"), "{why}");
}
