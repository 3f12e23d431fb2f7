//! Replaces the process of `primacy proxy` without closing a port.
//!
//! The process starts the installed executable as its child, which inherits the listening sockets. Once the child serves, the parent
//! accepts no more clients, and serves those that it has. It stays the process that the service manager knows, so it passes signals
//! on, and exits with its child. The two can be different releases, so [`Inheritance`] may only gain optional fields.

use crate::pooler::managed::Peer;
use anyhow::{Context as _, Result, bail};
use primacy_guard::exec::{self, FileId};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::TcpListener;
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// The environment variable with the [`Inheritance`], in JSON.
const VARIABLE: &str = "PROXY_HANDOVER";

/// The time in which a new process reads its configuration.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Listening sockets, by their address in the configuration.
pub(super) type Sockets = BTreeMap<String, TcpListener>;

/// What a process passes to the next one.
#[derive(Serialize, Deserialize)]
struct Inheritance {
    /// The descriptors of the [`Sockets`].
    sockets: BTreeMap<String, RawFd>,
    /// The descriptor to which the child writes a byte once it handles signals, and another once it serves.
    channel: RawFd,
    poolers: Vec<Peer>,
    has_route: bool,
}

/// Whether another executable has been installed since this process started.
pub(super) fn is_program_outdated() -> bool {
    let installed = exec::program().and_then(|path| FileId::of(&path));
    installed.is_ok_and(|installed| FileId::of_process(std::process::id()).is_ok_and(|own| own != installed))
}

/// The process that has started this one.
pub(super) struct Predecessor {
    pub sockets: Sockets,
    /// The PgBouncers of all earlier processes.
    pub poolers: Vec<Peer>,
    /// It knew a server for its clients.
    pub has_route: bool,
    channel: UnixStream,
}

impl Predecessor {
    /// Takes over the inherited descriptors, if there are any. Call this once, after installing the signal handlers.
    pub(super) fn adopt() -> Result<Option<Predecessor>> {
        let Ok(text) = std::env::var(VARIABLE) else { return Ok(None) };
        let Inheritance { sockets, channel, poolers, has_route } =
            serde_json::from_str(&text).context(VARIABLE)?;
        let sockets = sockets.into_iter().map(|(address, descriptor)| Ok((address, own(descriptor)?.into())));
        let sockets = sockets.collect::<Result<_>>()?;
        let mut channel = UnixStream::from(own(channel)?);
        channel.write_all(&[0]).context(VARIABLE)?;
        Ok(Some(Predecessor { sockets, poolers, has_route, channel }))
    }

    /// Tells it that this process serves.
    pub(super) fn release(mut self) {
        // If it has exited, this process is being killed.
        let _ = self.channel.write_all(&[1]);
    }
}

fn own(descriptor: RawFd) -> Result<OwnedFd> {
    // SAFETY: the parent has passed this descriptor, and nothing else in this process knows it.
    let owned = unsafe { OwnedFd::from_raw_fd(descriptor) };
    fcntl_setfd(&owned, FdFlags::CLOEXEC).context(VARIABLE)?;
    Ok(owned)
}

/// The process that replaces this one. It is killed when the thread that has started it ends.
pub(super) struct Successor {
    child: Child,
    channel: tokio::net::UnixStream,
}

impl Successor {
    /// Starts the installed executable with this process's arguments, and waits until a signal would not kill it.
    pub(super) async fn spawn(sockets: &Sockets, poolers: Vec<Peer>, has_route: bool) -> Result<Successor> {
        let (channel, other_end) = UnixStream::pair()?;
        channel.set_nonblocking(true)?;
        let sockets = sockets.iter().map(|(address, socket)| (address.clone(), socket.as_raw_fd())).collect();
        let inheritance = Inheritance { sockets, channel: other_end.as_raw_fd(), poolers, has_route };
        let program = exec::program()?;
        let mut command = Command::from(primacy_os::system_command(&program));
        command.args(std::env::args_os().skip(1));
        command.env(VARIABLE, serde_json::to_string(&inheritance)?).env_remove("NOTIFY_SOCKET");
        // In its own group, it does not get the signal of Ctrl-C twice.
        command.process_group(0);
        let prepare = move || {
            for descriptor in inheritance.sockets.values().chain([&inheritance.channel]) {
                // SAFETY: the descriptors stay open until `spawn` has returned.
                fcntl_setfd(unsafe { BorrowedFd::borrow_raw(*descriptor) }, FdFlags::empty())?;
            }
            Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
        };
        // SAFETY: between fork and exec, the closure only makes system calls and does not allocate.
        unsafe { command.pre_exec(prepare) };
        let mut child = command.spawn().with_context(|| format!("could not run {}", program.display()))?;
        drop(other_end);
        let mut channel = tokio::net::UnixStream::from_std(channel)?;
        if timeout(START_TIMEOUT, channel.read_u8()).await.is_err() {
            child.kill().await?;
            bail!("{} has not started within {} s", program.display(), START_TIMEOUT.as_secs());
        }
        Ok(Successor { child, channel })
    }

    /// Waits until it serves, or has exited instead. This method may be cancelled.
    pub(super) async fn serves(&mut self) -> bool {
        let serves = self.channel.read_u8().await.is_ok();
        if !serves {
            // It closes the channel before it prints its error.
            let _ = self.child.wait().await;
        }
        serves
    }

    pub(super) fn signal(&self, signal: Signal) {
        if let Some(pid) = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            // If it has exited, `exit` reports that.
            let _ = kill_process(pid, signal);
        }
    }

    /// Waits until it has exited. This method may be cancelled.
    pub(super) async fn exit(&mut self) -> Result<ExitStatus> {
        Ok(self.child.wait().await?)
    }
}
