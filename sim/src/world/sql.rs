//! Servers that work but do not complete the agent's SQL: a primary with a lock wait, or a standby that cannot reach hot standby.
//!
//! The agent's SQL connection is the link from a host to itself, so these faults are stored as a cut of that link.

use super::event::{HostId, Site};
use super::postgres::Process;
use super::state::World;
use primacy_core::Node;
use primacy_core::instance::Instance;
use primacy_core::signals::Signals;

fn sql_link(host: HostId) -> (Site, Site) {
    (Site::Host(host), Site::Host(host))
}

impl World {
    /// Whether the agent's statements complete on this host.
    pub(crate) fn has_sql(&self, host: HostId) -> bool {
        !self.cuts.contains(&sql_link(host))
    }

    fn runs_primary(&self, host: HostId) -> bool {
        self.hosts[usize::from(host)].postgres.process == Process::Primary
    }

    /// The primary keeps committing for existing sessions, but the agent's probe times out.
    pub(crate) fn primary_slows(&mut self, host: HostId) -> bool {
        self.runs_primary(host) && self.cuts.insert(sql_link(host))
    }

    /// The standby keeps streaming but accepts no connections, even after a restart.
    pub(crate) fn standby_loses_sql(&mut self, host: HostId) -> bool {
        !self.runs_primary(host) && self.cuts.insert(sql_link(host))
    }

    /// Lets the agent's SQL statements complete again. A standby recovers only while it streams from a
    /// primary, because it must replay the release of a lock or a complete snapshot of running transactions.
    pub(crate) fn sql_returns(&mut self, host: HostId) -> bool {
        self.runs_primary(self.streams(host).unwrap_or(host)) && self.cuts.remove(&sql_link(host))
    }

    /// The result of the agent's probe. For a working primary without SQL it repeats the last known standbys.
    pub(crate) fn probed(&self, host: HostId) -> Instance {
        let mut instance = self.instance(host);
        if let Instance::Primary { followers, .. } = &mut instance
            && !self.has_sql(host)
        {
            let signals = Signals { server_replied: true, ..Signals::default() };
            if !signals.is_working() {
                return Instance::Unknown;
            }
            match self.hosts[usize::from(host)].node().map(Node::instance) {
                Some(Instance::Primary { followers: last, .. }) => followers.clone_from(last),
                _ => followers.clear(),
            }
        }
        instance
    }
}
