//! Hosts that cannot be reached at their address. They can still open connections, to the store and to other members.
//!
//! The fault is stored as a cut of the link to the host from one that does not exist, which stands for all callers.

use super::event::{HostId, Site};
use super::state::World;

fn inbound_link(host: HostId) -> (Site, Site) {
    (Site::Host(HostId::MAX), Site::Host(host))
}

impl World {
    /// Whether clients, standbys and other agents can connect to this host.
    pub(crate) fn accepts_connections(&self, host: HostId) -> bool {
        self.cuts.is_empty() || !self.cuts.contains(&inbound_link(host))
    }

    pub(crate) fn make_unreachable(&mut self, host: HostId) {
        self.cuts.insert(inbound_link(host));
    }
}
