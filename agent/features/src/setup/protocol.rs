//! The JSON bodies of `GET /join` and `POST /join`.

use jiff::Timestamp;
use primacy_core::policy::etcd::membership::Obstacle;
use primacy_member::settings::Section;
use primacy_store::backends::etcd::EtcdMember;
use serde::{Deserialize, Serialize};

/// The path of both requests.
pub const PATH: &str = "/join";

/// The response to `GET /join`. It is public, and the client trusts only a CA that matches the token's pin.
#[derive(Serialize, Deserialize)]
pub struct Hello {
    /// The CA's certificate.
    pub ca: String,
    /// The member's clock.
    pub time: Timestamp,
    /// The port of the member's REST API, which is the default for the new member's.
    pub rest_port: u16,
}

/// The body of `POST /join`.
#[derive(Serialize, Deserialize)]
pub struct Request {
    /// The join token.
    pub token: String,
    /// The new member's name.
    pub name: String,
    /// The `host:port` of the new member's REST API.
    pub address: String,
    /// The new member runs no PostgreSQL, and gets none of its passwords.
    pub witness: bool,
    /// Take over the name of a member that is down.
    pub replace: bool,
    /// Reserve the name. The client sets this once it has checked its host against the [`Offer`].
    pub claim: bool,
}

/// The response to `POST /join`. It contains the cluster's secrets.
#[derive(Serialize, Deserialize)]
pub struct Offer {
    /// The CA's certificate.
    pub ca: String,
    /// The CA's private key.
    pub ca_key: String,
    /// The member's configuration, without the keys that describe its host.
    pub shared: Section,
    /// The member's ports, which are the defaults for the new member's.
    pub ports: Ports,
    /// The major version of the member's PostgreSQL.
    pub postgres_version: String,
    /// The client endpoints of managed etcd; `None` if etcd is external.
    pub managed_etcd: Option<Vec<String>>,
    /// The other members of managed etcd. Earlier releases send none.
    #[serde(default)]
    pub etcd_members: Vec<EtcdPeer>,
    /// The member's `sslrootcert`, unless that is the cluster CA's file. With two sites, it has the CAs of both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sslrootcert: Option<String>,
    /// For a replacement: the members that were reached, and what is lost.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// A member of managed etcd that has started at least once.
#[derive(Serialize, Deserialize)]
pub struct EtcdPeer {
    /// Its name.
    pub name: String,
    /// Whether it has no vote.
    pub is_learner: bool,
    /// Its etcd version; `None` if it does not answer.
    pub version: Option<String>,
}

impl EtcdPeer {
    /// Describes the members other than `joiner`.
    pub fn list(members: &[EtcdMember], joiner: &str) -> Vec<EtcdPeer> {
        let describe = |member: &EtcdMember| EtcdPeer {
            name: member.name.clone(),
            is_learner: member.is_learner,
            version: member.status.as_ref().ok().map(|status| status.version.clone()),
        };
        members.iter().filter(|it| !it.name.is_empty() && it.name != joiner).map(describe).collect()
    }

    /// Why no host can join etcd beside `peers` at present, with the remedy.
    pub fn obstacle(peers: &[EtcdPeer]) -> Option<String> {
        let down = peers.iter().find(|peer| !peer.is_learner && peer.version.is_none())?;
        Some(format!("no host can join while {}", Obstacle::Unhealthy(down.name.clone())))
    }
}

/// The TCP ports of a member.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Ports {
    /// PostgreSQL's port.
    pub postgres: u16,
    /// The port of the REST API.
    pub rest: u16,
    /// The client port of managed etcd.
    pub etcd: u16,
    /// The peer port of managed etcd.
    pub etcd_peer: u16,
}

impl Default for Ports {
    fn default() -> Ports {
        Ports { postgres: 5432, rest: 8008, etcd: 2379, etcd_peer: 2380 }
    }
}
