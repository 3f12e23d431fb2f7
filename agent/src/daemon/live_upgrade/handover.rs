//! The state and the descriptors that an agent passes to its next program.

use super::children;
use super::socket::{self, Requester};
use anyhow::{Context as _, ensure};
use primacy_core::Span;
use primacy_core::status::ServiceRole;
use primacy_guard::exec::{self, Executable, HeldSignals, adopt};
use primacy_store::records::directory::Member;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::os::fd::{AsRawFd, RawFd};
use std::path::PathBuf;
use tokio::net::UnixListener;

/// The form of [`Handover`]. Increase it if an earlier release would misread the state, and keep reading the
/// earlier forms.
pub(super) const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Handover {
    format: u32,
    data_dir: PathBuf,
    run_dir: PathBuf,
    lock: RawFd,
    control: RawFd,
    requester: RawFd,
    rest: RawFd,
    member: Option<Predecessor>,
}

/// The state of a member with PostgreSQL just before the upgrade. The new agent keeps reporting it until it
/// has caught up.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Predecessor {
    /// The member key.
    pub key: Member,
    /// Whether callbacks last reported a primary; `None` if PostgreSQL was down.
    pub(super) was_primary: Option<bool>,
    /// The time for which the leader extended its lease.
    pub lease_needed: Option<Span>,
}

impl Predecessor {
    /// The role that callbacks last reported.
    pub(crate) fn role(&self) -> ServiceRole {
        match self.was_primary {
            Some(true) => ServiceRole::Primary,
            Some(false) => ServiceRole::Replica,
            None => ServiceRole::Down,
        }
    }
}

/// The resources that the agent's process holds for its whole life, whichever program it runs.
pub(crate) struct Held {
    /// The data directory, with symbolic links resolved.
    pub data_dir: PathBuf,
    /// The directory of the lock and the socket.
    pub run_dir: PathBuf,
    /// The REST API's socket. While no program accepts connections, they wait in its queue.
    pub rest: TcpListener,
    /// Set after a live upgrade of a member with PostgreSQL.
    pub predecessor: Option<Predecessor>,
    /// Keeps a second agent from managing the same data directory.
    lock: File,
    pub(super) control: UnixListener,
    /// The command that is waiting for the end of the upgrade.
    pub(super) requester: Option<Requester>,
}

impl Held {
    /// The resources of an agent that has just started. `lock` is its lock on `run_dir`.
    pub(crate) fn new(
        data_dir: PathBuf,
        run_dir: PathBuf,
        lock: File,
        rest: TcpListener,
    ) -> anyhow::Result<Held> {
        let control = socket::bind(&run_dir)
            .with_context(|| format!("could not create {}", run_dir.join(socket::NAME).display()))?;
        Ok(Held { data_dir, run_dir, rest, predecessor: None, lock, control, requester: None })
    }

    /// The resources of this process's previous program; `None` after an ordinary start. Call this once,
    /// before starting any process.
    pub(crate) fn inherited() -> anyhow::Result<Option<Held>> {
        let state = exec::inherited_state().context("could not read the state of the previous agent")?;
        let Some(state) = state else { return Ok(None) };
        let held = Held::resume(&state).context("could not take over from the previous agent")?;
        Ok(Some(held))
    }

    fn resume(state: &[u8]) -> anyhow::Result<Held> {
        let from: Handover = serde_json::from_slice(state)?;
        ensure!(from.format == FORMAT, "unknown handover format {}", from.format);
        children::reap_inherited();
        Ok(Held {
            data_dir: from.data_dir,
            run_dir: from.run_dir,
            rest: adopt(from.rest)?.into(),
            predecessor: from.member,
            lock: adopt(from.lock)?.into(),
            control: UnixListener::from_std(adopt(from.control)?.into())?,
            requester: Some(Requester::resume(adopt(from.requester)?)?),
        })
    }

    /// Executes `new` with these resources. Returns only if that fails, and nothing has changed then.
    pub(super) fn pass_to(
        &self,
        new: &Executable,
        requester: &Requester,
        member: Option<Predecessor>,
        signals: &HeldSignals,
    ) -> io::Error {
        let lock = self.lock.as_raw_fd();
        let control = self.control.as_raw_fd();
        let requester = requester.descriptor();
        let rest = self.rest.as_raw_fd();
        let data_dir = self.data_dir.clone();
        let run_dir = self.run_dir.clone();
        let handover = Handover { format: FORMAT, data_dir, run_dir, lock, control, requester, rest, member };
        match serde_json::to_vec(&handover) {
            Ok(state) => exec::replace(new, &state, &[lock, control, requester, rest], signals),
            Err(error) => error.into(),
        }
    }
}
