//! Directs the connections of a port on which several processes listen with `SO_REUSEPORT`.

use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};

const HOP_LIMIT_MAX: libc::c_int = 255;

/// While a second socket listens on `address`, it gets all new connections. The first one can then be closed without resetting any.
///
/// Call this while one socket of a [`command`](crate::command) listens there. The effect lasts until none does.
///
/// # Errors
/// If that socket belongs to another user, or the kernel does not support this.
pub fn prefer_second_listener(address: SocketAddr) -> io::Result<()> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    if let Some(user) = crate::command_user() {
        std::os::unix::fs::fchown(&socket, Some(user.uid()), None)?;
    }
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, true)?;
    }
    sockopt::set_socket_reuseaddr(&socket, true)?;
    sockopt::set_socket_reuseport(&socket, true)?;
    // Only a listener can set the port's program. This one demands a hop limit that packets do not have, so a client that
    // reaches it sends its request again.
    if address.is_ipv4() {
        set_option(&socket, libc::IPPROTO_IP, libc::IP_MINTTL, &HOP_LIMIT_MAX)?;
    } else {
        set_option(&socket, libc::IPPROTO_IPV6, libc::IPV6_MINHOPCOUNT, &HOP_LIMIT_MAX)?;
    }
    rustix::net::bind(&socket, &address)?;
    rustix::net::listen(&socket, 0)?;
    // The program returns an index among the listeners. The kernel ignores one that is out of range.
    let mut instruction =
        libc::sock_filter { code: (libc::BPF_RET | libc::BPF_K) as u16, jt: 0, jf: 0, k: 1 };
    let program = libc::sock_fprog { len: 1, filter: &raw mut instruction };
    set_option(&socket, libc::SOL_SOCKET, libc::SO_ATTACH_REUSEPORT_CBPF, &program)
}

fn set_option<T>(socket: &OwnedFd, level: libc::c_int, option: libc::c_int, value: &T) -> io::Result<()> {
    let size = size_of::<T>() as libc::socklen_t;
    // SAFETY: `value` has that size. The kernel only copies it, and checks any pointer in it.
    let status = unsafe {
        libc::setsockopt(socket.as_raw_fd(), level, option, std::ptr::from_ref(value).cast(), size)
    };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
