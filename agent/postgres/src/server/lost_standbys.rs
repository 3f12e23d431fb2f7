//! Treats a standby that has stopped answering as disconnected, but keeps its connection while it may be unable to open another.

use crate::handle::Postgres;
use crate::process::silence::Reply;
use std::collections::BTreeSet;
use tokio::time::Instant;

impl Postgres {
    /// Names the members that use [`WalSources::is_watched`](crate::WalSources::is_watched). [`Postgres::probe`] leaves out
    /// those that have been silent for 5 s, unless the user has set `wal_sender_timeout`.
    pub fn watch_standbys(&self, members: BTreeSet<String>) {
        self.senders.lock().members = members;
    }

    /// The silent members whose connections are kept, because they had WAL left to replay.
    pub fn silent_standbys(&self) -> BTreeSet<String> {
        self.silent_senders().into_iter().filter(|it| !it.has_replayed).map(|it| it.name).collect()
    }

    /// Closes the silent connection of a member that has given it up, which frees the member's slot.
    pub fn release_standby(&self, member: &str) {
        self.silent_senders()
            .iter()
            .filter(|it| it.name == member)
            .for_each(|it| self.postmaster.end_sender(it));
    }

    /// Records the `replies` of a status query, closes the silent connections that are of no use, and returns the lost members.
    pub(crate) fn find_lost_standbys(&self, replies: Vec<Reply>) -> Vec<String> {
        self.senders.lock().observe(replies, Instant::now());
        let mut lost = Vec::new();
        for reply in self.silent_senders() {
            let has_reconnected = self.senders.lock().hears(&reply.name);
            if reply.has_replayed || has_reconnected {
                self.postmaster.end_sender(&reply);
            }
            lost.extend((!has_reconnected).then_some(reply.name));
        }
        lost
    }

    /// Closes all silent connections of a server that cannot be queried.
    pub(crate) fn end_silent_senders(&self) {
        self.senders.lock().observe_processes(Instant::now());
        self.silent_senders().iter().for_each(|reply| self.postmaster.end_sender(reply));
    }

    fn silent_senders(&self) -> Vec<Reply> {
        let silent = self.senders.lock().silent();
        let has_own_timeout =
            || self.setup().user_parameters(&self.requested.for_role()).contains_key("wal_sender_timeout");
        if silent.is_empty() || has_own_timeout() { Vec::new() } else { silent }
    }
}
