//! One lookup, and the distinction between a deleted name and an outage.
//!
//! The C library's error does not tell them apart: with `hosts: dns files`, glibc reports an unknown name for both.

use crate::name_servers::NameServers;
use crate::table::{Outcome, entry, is_withdrawn, known};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::{fs, io};

/// The places in which a deletion is confirmed.
pub(crate) struct Sources {
    /// A file in the format of `/etc/hosts`.
    pub(crate) hosts_file: PathBuf,
    /// The servers that the C library asks.
    pub(crate) name_servers: NameServers,
}

/// Looks `host` up with the system's configuration. It blocks.
pub(crate) fn system(host: &str) -> Outcome {
    let sources = Sources { hosts_file: "/etc/hosts".into(), name_servers: NameServers::system() };
    let c_library = || (host.trim_matches(['[', ']']), 0).to_socket_addrs().map(Iterator::collect);
    sources.look_up(host, c_library)
}

impl Sources {
    /// Runs `c_library`, and examines its result. It blocks.
    pub(crate) fn look_up(
        &self,
        host: &str,
        c_library: impl FnOnce() -> io::Result<Vec<SocketAddr>>,
    ) -> Outcome {
        let listed = self.listed(host);
        // This comes first, because the C library may go on to wait for silent name servers.
        if listed.as_ref().is_ok_and(Vec::is_empty) {
            entry(host).send_if_modified(|name| name.withdraw_if_from_hosts_file());
        }
        match c_library() {
            Ok(addresses) => {
                let listed = listed.unwrap_or_default();
                let is_from_hosts_file = addresses.iter().any(|address| listed.contains(&address.ip()));
                Outcome::Found { addresses, is_from_hosts_file }
            }
            Err(error) if self.confirm_deletion(host, &error) => Outcome::Deleted(error),
            Err(error) => Outcome::Failed(error),
        }
    }

    /// The addresses that the hosts file lists for `host`. A missing file lists none.
    fn listed(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let bytes = match fs::read(&self.hosts_file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            other => other?,
        };
        let mut addresses = Vec::new();
        for line in String::from_utf8_lossy(&bytes).lines() {
            let content = line.split('#').next().unwrap_or_default();
            let mut words = content.split_whitespace();
            let Some(first) = words.next() else { continue };
            if words.any(|name| name.eq_ignore_ascii_case(host)) {
                addresses.extend(first.parse::<IpAddr>().ok());
            }
        }
        Ok(addresses)
    }

    /// Whether `error` is due to a deletion. The name servers are asked only if there are addresses to withdraw.
    fn confirm_deletion(&self, host: &str, error: &io::Error) -> bool {
        if is_temporary(error) || known(host, 0).is_empty() || is_withdrawn(host) {
            return false;
        }
        primacy_os::runtime::block_on(self.name_servers.confirm_absence(host)).unwrap_or(false)
    }
}

/// Whether `error` is `EAI_AGAIN`, which the standard library exposes only as the message of glibc or musl.
fn is_temporary(error: &io::Error) -> bool {
    let message = error.to_string();
    message.contains("Temporary failure") || message.contains("Try again")
}
