//! The socket through which `primacy upgrade` reaches the agent. Each message is a line of JSON.
//!
//! The command comes from a later release than the agent, so the messages may only gain optional fields. No
//! signal is used: it would kill an agent that has no handler for it, and root would have to trust a PID from
//! a file that it does not own.

use primacy_guard::socket::ShortPath;
use primacy_member::settings::Settings;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

/// The socket's name in the agent's run directory.
pub(crate) const NAME: &str = "agent.sock";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_BYTES_MAX: u64 = 4_096;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The first and only line from the command.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Switch to the installed executable.
    Upgrade {
        /// How long to wait for operations in progress.
        timeout_s: u32,
    },
}

/// A line from the agent.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Report {
    /// Further lines follow.
    Progress(String),
    /// Agent and guard run the installed executable.
    Done(String),
    /// At least one of them does not.
    Failed(String),
}

/// The directory of the socket and of the agent's lock. A witness has no run directory, and uses that of its
/// etcd.
pub(crate) fn directory(settings: &Settings) -> PathBuf {
    match &settings.store.managed {
        Some(etcd) if settings.witness => etcd.data_dir.clone(),
        _ => settings.postgres.run_dir(),
    }
}

/// Creates the socket. The caller holds the agent's lock, so an existing one is stale.
pub(super) fn bind(run_dir: &Path) -> io::Result<UnixListener> {
    let socket = ShortPath::new(run_dir, NAME)?;
    let _ = std::fs::remove_file(socket.path());
    UnixListener::bind(socket.path())
}

/// The agent's end of a connection from the command.
pub(super) struct Requester(UnixStream);

impl Requester {
    /// Waits for a valid request from root or from the agent's own user.
    pub(super) async fn accept(listener: &UnixListener) -> (Requester, Request) {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            let mut requester = Requester(stream);
            match timeout(REQUEST_TIMEOUT, requester.read()).await {
                Ok(Ok(request)) => return (requester, request),
                Ok(Err(error)) => requester.send(&Report::Failed(format!("invalid request: {error}"))).await,
                Err(_) => {}
            }
        }
    }

    async fn read(&mut self) -> io::Result<Request> {
        let mut line = String::new();
        BufReader::new((&mut self.0).take(REQUEST_BYTES_MAX)).read_line(&mut line).await?;
        if ![0, geteuid().as_raw()].contains(&self.0.peer_cred()?.uid()) {
            return Err(io::Error::other("only root and the agent's user may upgrade the agent"));
        }
        Ok(serde_json::from_str(&line)?)
    }

    pub(super) fn resume(stream: OwnedFd) -> io::Result<Requester> {
        UnixStream::from_std(stream.into()).map(Requester)
    }

    pub(super) fn descriptor(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    /// Sends a report. It is lost if the command has ended or stopped reading.
    pub(super) async fn send(&self, report: &Report) {
        let line = serde_json::to_string(report).unwrap_or_default() + "\n";
        if timeout(RETRY_DELAY, self.0.writable()).await.is_ok() {
            let _ = self.0.try_write(line.as_bytes());
        }
    }

    /// Whether the command has ended, for example after Ctrl-C.
    pub(super) fn is_gone(&self) -> bool {
        !self.0.try_read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }
}
