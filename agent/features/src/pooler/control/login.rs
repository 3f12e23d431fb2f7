//! Connects to the admin console: TLS and authentication.

use super::console::{Console, Stream, message};
use anyhow::{Context, Result, bail, ensure};
use bytes::BytesMut;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;
use primacy_member::settings::{Address, PgBouncer};
use primacy_os::runtime;
use primacy_tls::{Client, Files, ServerVerification};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

/// The time limit of a connection attempt, a login, and one observation with its step.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);

/// The name of the admin console's database.
pub(crate) const ADMIN_DATABASE: &str = "pgbouncer";

/// Runs `work` where TLS files and password hashing cannot delay a heartbeat or a health check.
pub(crate) async fn on_own_thread<T: Send + 'static>(
    work: impl AsyncFnOnce() -> T + Send + 'static,
) -> Result<T> {
    Ok(primacy_os::spawn_blocking(|| runtime::block_on(work())).await??)
}

/// Connects and logs in to the admin console.
pub(super) async fn open(address: &Address, settings: &PgBouncer) -> Result<Console> {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let login = log_in(connect(address).await?, address, settings, ADMIN_DATABASE);
    tokio::time::timeout_at(deadline, login).await.context("no answer")?
}

/// Opens the TCP connection within [`TIMEOUT`].
pub(super) async fn connect(address: &Address) -> Result<TcpStream> {
    let stream = tokio::time::timeout(TIMEOUT, primacy_net::connect_responsive(&address.host, address.port));
    let stream = stream.await.map_err(|_| primacy_net::timed_out(&address.host))??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Logs in to `database` as the admin user.
pub(super) async fn log_in(
    stream: TcpStream,
    address: &Address,
    settings: &PgBouncer,
    database: &str,
) -> Result<Console> {
    let console = Console::new(match &settings.tls {
        Some(files) => start_tls(stream, address, files).await?,
        None => Box::new(stream),
    });
    authenticate(console, settings, database).await
}

/// Connects and logs in to the admin console at a Unix `socket`.
pub(crate) async fn open_socket(socket: &Path, settings: &PgBouncer) -> Result<Console> {
    let login = async {
        let console = Console::new(Box::new(UnixStream::connect(socket).await?));
        authenticate(console, settings, ADMIN_DATABASE).await
    };
    tokio::time::timeout(TIMEOUT, login).await.context("no answer")?
}

async fn authenticate(mut console: Console, settings: &PgBouncer, database: &str) -> Result<Console> {
    let user = settings.username.as_str();
    let password = || {
        let password = settings.password.as_ref().context("primacy.pgbouncer.password is not set");
        password.map(|password| password.0.as_bytes())
    };
    let mut output = BytesMut::new();
    let mut scram = None::<ScramSha256>;
    let parameters = [("user", user), ("database", database), ("application_name", "primacy")];
    frontend::startup_message(parameters, &mut output)?;
    loop {
        console.send(&output.split()).await?;
        match (console.receive().await?, &mut scram) {
            (Message::ReadyForQuery(_), _) => return Ok(console),
            (Message::ErrorResponse(body), _) => bail!("the login as {user} failed: {}", message(&body)),
            (Message::AuthenticationCleartextPassword, _) => {
                frontend::password_message(password()?, &mut output)?;
            }
            (Message::AuthenticationMd5Password(body), _) => {
                let hash = md5_hash(user.as_bytes(), password()?, body.salt());
                frontend::password_message(hash.as_bytes(), &mut output)?;
            }
            (Message::AuthenticationSasl(_), _) => {
                let scram = scram.insert(ScramSha256::new(password()?, ChannelBinding::unsupported()));
                frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), &mut output)?;
            }
            (Message::AuthenticationSaslContinue(body), Some(scram)) => {
                scram.update(body.data())?;
                frontend::sasl_response(scram.message(), &mut output)?;
            }
            (Message::AuthenticationSaslFinal(body), Some(scram)) => scram.finish(body.data())?,
            _ => {}
        }
    }
}

async fn start_tls(mut stream: TcpStream, address: &Address, files: &Files) -> Result<Box<dyn Stream>> {
    let client = Client::new(files.clone(), ServerVerification::Names, "postgresql")?;
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    stream.write_all(&request).await?;
    ensure!(
        stream.read_u8().await? == b'S',
        "it does not offer TLS; set its client_tls_sslmode, or remove primacy.pgbouncer.cacert"
    );
    Ok(Box::new(client.connect(&address.host, stream).await.context("the TLS handshake failed")?))
}
