//! Notices when the server connections of the pooler for reads lead to a member that should no longer have them, or that was
//! late in replaying a change.

use crate::routing::discovery::{Destinations, Server};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The time that the standbys get to replay a change, before the connections are replaced for it.
pub(super) const REPLAY_TIME: Duration = Duration::from_millis(500);

/// The members to which the read-only port has last led.
#[derive(Default)]
pub(super) struct ReadServers {
    servers: Vec<Server>,
    /// The port led to the primary.
    is_fallback: bool,
    lagging_since: Option<Instant>,
}

impl ReadServers {
    /// Returns whether the connections must be replaced. Without another member to go to, they stay, unless their standby is being
    /// promoted, which ends its sessions.
    pub(super) fn update(&mut self, destinations: &Destinations) -> bool {
        let open = &destinations.read_only.open;
        let leads = |server: &Server| destinations.read_write.keep.contains(server);
        let is_promoted = !self.is_fallback && self.servers.iter().any(leads);
        if open.is_empty() && !is_promoted {
            return false;
        }
        self.is_fallback = open.iter().all(leads);
        let before = std::mem::replace(&mut self.servers, open.clone());
        before.iter().any(|server| !open.contains(server))
    }

    /// Takes the standbys that lack a change. Returns whether the servers have just replayed it, but later than [`REPLAY_TIME`].
    pub(super) fn note_lagging(&mut self, lagging: &BTreeSet<String>, now: Instant) -> bool {
        if self.servers.iter().any(|server| lagging.contains(server.name.as_str())) {
            self.lagging_since.get_or_insert(now);
            return false;
        }
        self.lagging_since.take().is_some_and(|since| now >= since + REPLAY_TIME)
    }

    pub(super) fn are_lagging(&self) -> bool {
        self.lagging_since.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_member::settings::Address;

    #[test]
    fn connections_leave_a_member_if_there_is_another_or_it_is_promoted() {
        let server = |name: char| Server {
            name: name.to_string().as_str().into(),
            address: Address { host: name.to_string(), port: 5432 },
        };
        let mut servers = ReadServers::default();
        for (leader, open, must_move) in [
            ('a', "b", false),
            ('a', "bc", false),
            ('a', "c", true),
            ('a', "", false),
            ('c', "", true),
            ('c', "c", false),
            ('c', "", false),
            ('c', "a", true),
        ] {
            let mut destinations = Destinations::default();
            destinations.read_write.keep = vec![server(leader)];
            destinations.read_only.open = open.chars().map(server).collect();
            assert_eq!(servers.update(&destinations), must_move, "{leader} {open:?}");
        }
    }
}
