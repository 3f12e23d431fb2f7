//! An agent puts a new one in its own place, in the same process, to go by another configuration. PostgreSQL goes on meanwhile, as it
//! does when an agent dies; and REST's socket stays open, so that a health check waits for a moment instead of failing.

use crate::host::clock::now;
use crate::status::StatusHandle;
use primacy_core::{Node, Role};
use primacy_postgres::format;
use serde::{Deserialize, Serialize};
use std::net::TcpListener;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::time::Duration;
use std::{env, fs, io, process};
use tokio::time::{sleep, timeout};

/// The variable of the environment that has the [`ReexecState`].
const VARIABLE: &str = "_PRIMACY_LEGACY";

/// For so long requests wait until the new agent knows what it is. A primary may need this member's promise.
const HOLD: Duration = Duration::from_millis(500);

/// Between two looks whether it does.
const LOOK: Duration = Duration::from_millis(2);

/// What the next agent is told. It gets REST's socket as its standard input.
#[derive(Serialize, Deserialize)]
pub struct ReexecState {
    /// Commands that the agent runs see the variable, too, and aren't meant.
    process: u32,
    /// Members of etcd that were discovered.
    pub etcd: Vec<String>,
    /// It was the primary. Nothing is concluded from that but how long requests wait.
    led: bool,
    /// It was asked to end at the last moment.
    pub stopping: bool,
}

impl ReexecState {
    /// Of this agent.
    pub fn of(board: &StatusHandle, etcd: &crate::store::StoreClient) -> ReexecState {
        let seen = board.lock();
        ReexecState {
            process: process::id(),
            etcd: etcd.discovered_endpoints(),
            led: seen.node.as_ref().is_some_and(|node| node.lease().is_some()),
            stopping: seen.stopping,
        }
    }

    /// Puts the next agent in the place of this one. Returns only if that fails.
    pub fn pass_on(&self, listener: TcpListener) -> io::Error {
        let mut said = env::args_os();
        let mut next = process::Command::new("/proc/self/exe");
        next.arg0(said.next().unwrap_or_else(|| "primacy".into())).args(said);
        next.env(VARIABLE, serde_json::json!(format::versioned(self)).to_string())
            .stdin(OwnedFd::from(listener))
            .exec()
    }

    /// That of the agent before this one, if there was one in this process.
    pub fn inherited() -> Option<ReexecState> {
        let legacy: ReexecState = format::decode(env::var(VARIABLE).ok()?.as_bytes())
            .inspect_err(|error| tracing::warn!("{VARIABLE} is ignored: {error}"))
            .ok()?;
        (legacy.process == process::id()).then_some(legacy)
    }

    /// REST's socket, which no child may inherit. To be taken once.
    ///
    /// # Errors
    /// If there are no file descriptors left.
    pub fn take_listener(&self) -> io::Result<TcpListener> {
        let listener = io::stdin().as_fd().try_clone_to_owned()?;
        rustix::stdio::dup2_stdin(fs::File::open("/dev/null")?)?;
        Ok(listener.into())
    }

    /// Ends when the node has found its role again, or that takes too long.
    pub async fn is_taken_up(&self, board: &StatusHandle) {
        let knows =
            |node: &Node| if self.led { node.is_primary(now()) } else { *node.role() != Role::Starting };
        let known = async {
            while !board.lock().node.as_ref().is_some_and(knows) {
                sleep(LOOK).await;
            }
        };
        let _ = timeout(HOLD, known).await;
    }
}
