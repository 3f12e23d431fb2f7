//! The addresses of a PgBouncer, and the earlier ones on its port.

use super::directory::Directory;
use crate::routing::discovery::Port;
use primacy_member::settings::Address;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// A PgBouncer of an earlier process of the proxy. The newest one gets all cancel requests, and forwards those of the others.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Peer {
    /// Its `peer_id`, which is part of its clients' cancel keys.
    pub id: u16,
    /// Its address for clients.
    pub listen: String,
    /// The address of the proxy's port that it is in front of.
    pub server: String,
    pub socket_dir: PathBuf,
}

/// Where a PgBouncer listens, and where it connects.
#[derive(Clone)]
pub(crate) struct Placement {
    /// The port of the proxy that it is in front of.
    pub port: Port,
    pub listen: Address,
    /// The address on which that port listens.
    pub server: Address,
    /// The PgBouncers of the proxy's earlier processes that have the same `listen`.
    pub peers: Vec<Peer>,
}

impl Placement {
    /// The address by which this host reaches `server`.
    pub(super) fn server_address(&self) -> Address {
        let host = match self.server.host.as_str() {
            "0.0.0.0" => "127.0.0.1",
            "::" => "::1",
            host => host,
        };
        Address { host: host.to_owned(), port: self.server.port }
    }

    pub(super) fn peer_id(&self) -> u16 {
        self.peers.iter().map(|peer| peer.id).max().unwrap_or(0) + 1
    }

    /// This PgBouncer, as a later one knows it.
    pub(super) fn peer(&self, directory: &Directory) -> Peer {
        Peer {
            id: self.peer_id(),
            listen: self.listen.to_string(),
            server: self.server.to_string(),
            socket_dir: directory.socket_dir(),
        }
    }
}
