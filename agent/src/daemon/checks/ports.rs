//! Checks that the member's ports are free, or held by its own agent and PostgreSQL.

use anyhow::bail;
use primacy_member::host::directories;
use primacy_member::settings::Settings;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::TcpListener;

pub(super) fn check_rest(settings: &Settings) -> anyhow::Result<()> {
    let listen = &settings.rest.listen;
    let agent = || directories::lock_holder(&settings.postgres.run_dir());
    check("restapi.listen", &listen.to_string(), TcpListener::bind(listen.to_string()), listen.port, agent)
}

/// PostgreSQL starts if it can bind any of its addresses, but one that is in use would lead clients to
/// another server.
pub(super) fn check_postgres(settings: &Settings) -> anyhow::Result<()> {
    let postgres = &settings.postgres;
    let port = settings.postgres.port;
    let postmaster = || {
        let text = fs::read_to_string(postgres.data_dir.join("postmaster.pid")).ok()?;
        text.lines().next()?.trim().parse().ok()
    };
    let hosts = postgres.listen_addresses.split(',').map(|host| if host == "*" { "0.0.0.0" } else { host });
    let mut results = Vec::new();
    for host in hosts {
        let bound = TcpListener::bind((host, port));
        let is_in_use = bound.as_ref().is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
        match check("postgresql.listen", &format!("{host}:{port}"), bound, port, postmaster) {
            Err(error) if is_in_use => return Err(error),
            result => results.push(result),
        }
    }
    results.into_iter().reduce(Result::or).unwrap_or(Ok(()))
}

fn check(
    key: &str,
    address: &str,
    bound: io::Result<TcpListener>,
    port: u16,
    own_process: impl Fn() -> Option<u32>,
) -> anyhow::Result<()> {
    match bound {
        Ok(_) => Ok(()),
        Err(error) if error.kind() != ErrorKind::AddrInUse => {
            bail!(
                "could not listen on {address} ({key}): {error}; use an address of this host and a port \
                 above 1023"
            )
        }
        Err(_) if own_process().is_some_and(|pid| listens(pid, port)) => Ok(()),
        Err(error) => bail!(
            "could not listen on {address} ({key}): {error}; stop the program that `ss -ltnp sport = {port}` \
             shows, or choose another port"
        ),
    }
}

/// Whether the process has a listening socket on this TCP port.
fn listens(pid: u32, port: u16) -> bool {
    match primacy_os::network::sockets_of(pid) {
        Ok(sockets) => sockets.iter().any(|socket| socket.is_listening && socket.port == port),
        // The process exists, but has capabilities or a group that hide its descriptors.
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_passes_only_if_the_own_process_holds_it() {
        let mut other =
            std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let with = |pid| check("key", "there", TcpListener::bind(address), address.port(), || pid);
        with(Some(std::process::id())).unwrap();
        for pid in [None, Some(other.id())] {
            assert!(with(pid).unwrap_err().to_string().contains("there (key): Address"), "{pid:?}");
        }
        other.wait().unwrap();
    }
}
