//! Makes the connections of a suspended PostgreSQL unresponsive for some seconds.
//!
//! The kernel would otherwise keep answering keepalives, and a client would wait for a server that may have been replaced. Each client
//! now gives up by its own settings, as it does with a lost host. The silence is short, because TCP's backoff delays the other clients
//! by about as long again.
//!
//! A socket drops all packets while it requires the highest TTL of them. Unlike a socket filter, that needs no privilege.

use crate::clock::now_us;
use rustix::net::{AddressFamily, ipproto, sockopt};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use std::os::fd::{AsRawFd, OwnedFd};
use std::{fs, io};

/// The length of the silence in microseconds. The connection strings of `primacy dsn` give up after 3 s.
const DURATION_US: u64 = 4_000_000;

const TTL_MAX: libc::c_int = 255;

/// The silenced sockets. Dropping this ends the silence.
#[derive(Debug, Default)]
pub(crate) struct Silence {
    sockets: Vec<OwnedFd>,
    until: u64,
}

impl Silence {
    /// Silences the TCP connections of a process that is stopped. This needs Linux 5.6, and the permission to trace the process.
    pub(crate) fn add(&mut self, pid: i32) -> io::Result<()> {
        self.until = now_us() + DURATION_US;
        let process =
            pidfd_open(Pid::from_raw(pid).ok_or(io::ErrorKind::InvalidInput)?, PidfdFlags::empty())?;
        for entry in fs::read_dir(format!("/proc/{pid}/fd"))? {
            let entry = entry?;
            if !fs::read_link(entry.path())?.to_string_lossy().starts_with("socket:") {
                continue;
            }
            let number = entry.file_name().to_string_lossy().parse().map_err(io::Error::other)?;
            let socket = pidfd_getfd(&process, number, PidfdGetfdFlags::empty())?;
            // A new connection would inherit the option of a listening socket, and keep it.
            if sockopt::socket_protocol(&socket)? == Some(ipproto::TCP)
                && !sockopt::socket_acceptconn(&socket)?
            {
                require_ttl(&socket, TTL_MAX)?;
                self.sockets.push(socket);
            }
        }
        Ok(())
    }

    /// The microseconds until the silence should end; `None` without one.
    pub(crate) fn time_left(&self) -> Option<u64> {
        (!self.sockets.is_empty()).then(|| self.until.saturating_sub(now_us()))
    }
}

impl Drop for Silence {
    fn drop(&mut self) {
        for socket in &self.sockets {
            // This cannot fail on a socket that has accepted the option before.
            let _ = require_ttl(socket, 0);
        }
    }
}

fn require_ttl(socket: &OwnedFd, ttl: libc::c_int) -> io::Result<()> {
    let (level, name) = if sockopt::socket_domain(socket)? == AddressFamily::INET6 {
        (libc::IPPROTO_IPV6, libc::IPV6_MINHOPCOUNT)
    } else {
        (libc::IPPROTO_IP, libc::IP_MINTTL)
    };
    let length = size_of_val(&ttl) as libc::socklen_t;
    // SAFETY: the kernel only reads the integer, which outlives the call.
    let result =
        unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const ttl).cast(), length) };
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
