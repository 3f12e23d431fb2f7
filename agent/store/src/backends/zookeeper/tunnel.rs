//! TLS to one address of a server.
//!
//! The library accepts no open connection. Its own TLS resolves the name that it verifies, and would compile a second cryptography
//! library. It therefore connects without TLS to a port on the loopback interface, which leads to a verified connection.

use primacy_tls::ClientStream;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::BorrowedFd;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use zookeeper_client::Client;

/// Forwards one connection of this process, until it is dropped.
pub(super) struct Tunnel {
    pub entrance: SocketAddr,
    _task: JoinSet<()>,
}

impl Tunnel {
    pub(super) async fn open(server: ClientStream) -> io::Result<Tunnel> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let entrance = listener.local_addr()?;
        let mut server = Some(server);
        let mut task = JoinSet::new();
        task.spawn(async move {
            while let Ok((mut client, source)) = listener.accept().await {
                if let Some(mut server) = server.take_if(|_| is_own(source, entrance)) {
                    drop(client.set_nodelay(true));
                    drop(tokio::io::copy_bidirectional(&mut client, &mut server).await);
                }
            }
        });
        Ok(Tunnel { entrance, _task: task })
    }

    /// Keeps the port for as long as the library may reconnect, because it would send its credentials to the port's next owner.
    pub(crate) fn keep_for(self, client: &Client) {
        let mut session = client.state_watcher();
        tokio::spawn(async move {
            while !session.state().is_terminated() {
                session.changed().await;
            }
            drop(self);
        });
    }
}

/// Whether this process has the connection from `source` to `target`. Another local user must not act with the client certificate.
fn is_own(source: SocketAddr, target: SocketAddr) -> bool {
    let files = primacy_os::proc::open_files(std::process::id()).unwrap_or_default();
    files.iter().any(|file| {
        // SAFETY: both calls only read addresses, so a descriptor that was closed or reused meanwhile just does not match.
        let socket = unsafe { BorrowedFd::borrow_raw(file.fd) };
        rustix::net::getsockname(socket) == Ok(source.into())
            && rustix::net::getpeername(socket) == Ok(Some(target.into()))
    })
}

#[test]
fn only_a_connection_of_this_process_is_its_own() -> io::Result<()> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    let target = listener.local_addr()?;
    let client = std::net::TcpStream::connect(target)?;
    let (_accepted, source) = listener.accept()?;
    assert!(is_own(source, target));
    drop(client);
    assert!(!is_own(source, target));
    Ok(())
}
