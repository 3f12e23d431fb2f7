//! Socket options and the limit on open files.

use rustix::fd::AsFd;
use rustix::net::sockopt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;
use std::time::Duration;

/// Sets `TCP_NODELAY`, and keepalives that detect a vanished peer of an idle session within two minutes.
///
/// `TCP_USER_TIMEOUT` stays unset, because it would also end a session whose client merely stops reading.
pub(crate) fn configure(socket: impl AsFd) -> io::Result<()> {
    sockopt::set_tcp_nodelay(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, Duration::from_secs(30))?;
    sockopt::set_tcp_keepintvl(&socket, Duration::from_secs(10))?;
    Ok(sockopt::set_socket_keepalive(&socket, true)?)
}

/// Prepares a listening socket. Accepted sockets inherit its options, which saves system calls.
pub(crate) fn configure_listener(socket: &std::net::TcpListener) -> io::Result<()> {
    configure(socket)?;
    // The kernel reduces the backlog to net.core.somaxconn.
    rustix::net::listen(socket, i32::MAX)?;
    socket.set_nonblocking(true)
}

/// Makes closing `socket` discard its unsent data, which the kernel would otherwise keep retransmitting.
pub(crate) fn reset_on_close(socket: impl AsFd) {
    let _ = sockopt::set_socket_linger(socket, Some(Duration::ZERO));
}

/// Raises the soft limit on open files towards `wanted`, and returns the resulting limit.
pub(crate) fn raise_open_files(wanted: usize) -> usize {
    let Rlimit { current: Some(current), maximum } = getrlimit(Resource::Nofile) else { return usize::MAX };
    let raised = (wanted as u64).min(maximum.unwrap_or(u64::MAX));
    let done =
        raised > current && setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }).is_ok();
    usize::try_from(if done { raised } else { current }).unwrap_or(usize::MAX)
}
