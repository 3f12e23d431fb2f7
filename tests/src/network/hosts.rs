//! The names and addresses of the hosts of a lab.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A host of the lab, identified by the last octet of its IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Host(pub u8);

/// The database hosts. Each runs etcd, an agent and PostgreSQL.
pub const NODES: [Host; 3] = [Host(1), Host(2), Host(3)];

/// Further hosts, which only a lab with [`has_spares`](crate::lab::Options::has_spares) has.
pub const SPARES: [Host; 3] = [Host(4), Host(5), Host(6)];

/// The host that runs the clients.
pub const CLIENT: Host = Host(9);

/// The subnet of all hosts. It is reserved for documentation, so it cannot collide with a real network.
pub const SUBNET: &str = "192.0.2.0/24";

impl Host {
    /// The host's IPv4 address.
    pub fn address(self) -> String {
        format!("192.0.2.{}", self.0)
    }

    /// Another address that the switch delivers to the host. It is not assigned at first.
    pub(crate) fn second_address(self) -> String {
        Host(self.0 + 100).address()
    }

    /// The nodes other than this host.
    pub fn others(self) -> Vec<Host> {
        NODES.into_iter().filter(|other| *other != self).collect()
    }

    /// The host to which an address with this last octet leads.
    pub(super) fn at(octet: u8) -> Host {
        NODES.into_iter().find(|node| node.0 + 100 == octet).unwrap_or(Host(octet))
    }

    /// Finds a host by name: `h1` to `h6`, or `client`.
    pub fn named(name: &str) -> Option<Host> {
        NODES.into_iter().chain(SPARES).chain([CLIENT]).find(|host| host.to_string() == name)
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            CLIENT => f.pad("client"),
            Host(number) => f.pad(&format!("h{number}")),
        }
    }
}

impl From<Host> for String {
    fn from(host: Host) -> String {
        host.to_string()
    }
}

impl TryFrom<String> for Host {
    type Error = String;

    fn try_from(name: String) -> Result<Host, String> {
        Host::named(&name).ok_or_else(|| format!("unknown host {name}; use h1, h2, h3 or client"))
    }
}
