//! Forwards the cancel requests of a paused PgBouncer to the proxy's port. See [`PAUSED_FILE`](crate::pooler::control::PAUSED_FILE).

use primacy_member::settings::Address;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

/// The length and the code with which a CancelRequest begins.
const HEADER: [u8; 8] = [0, 0, 0, 16, 0x04, 0xd2, 0x16, 0x2e];

const TIMEOUT: Duration = Duration::from_secs(10);

/// The delay after a failed `accept`, as for a lack of file descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Returns only if it cannot start.
pub(super) async fn forward(listener: std::os::unix::net::UnixListener, server: Address) -> io::Error {
    let listener = match UnixListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return error,
    };
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(timeout(TIMEOUT, deliver(stream, server.to_string())))),
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

/// Keeps `stream` open until the server has processed the request. A login is not forwarded, because it would not use TLS.
async fn deliver(mut stream: UnixStream, server: String) -> io::Result<()> {
    let mut request = [0; 16];
    stream.read_exact(&mut request).await?;
    if request.starts_with(&HEADER) {
        let mut proxy = TcpStream::connect(server).await?;
        proxy.write_all(&request).await?;
        proxy.read_to_end(&mut Vec::new()).await?;
    }
    Ok(())
}
