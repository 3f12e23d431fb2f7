//! An agent asks the other members whether one of them can lead in its place.

use super::event::{HostId, Site};
use super::postgres::Process;
use super::{StepOutput, World};
use primacy_core::successor::BACKLOG_MARGIN;
use primacy_core::{Input, Lsn, Node, Role};

impl World {
    /// Runs the query that this host's node needs, if any.
    pub(crate) fn query_peers(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        let one = &self.hosts[usize::from(host)];
        let Some(node) = one.running() else { return false };
        let (asked, backlog) = (self.local(host), self.backlog(host));
        let answers = node.peers_to_query(asked, backlog).into_iter().filter_map(|name| {
            let peer = self.setup.host(&name)?;
            Some((name, self.live_standby(peer, host)?.candidacy(self.backlog(peer))?))
        });
        if let Some(contact) = node.find_successor(asked, backlog, &answers.collect()) {
            return self.hand(host, Input::Contact(contact), trail);
        }
        // I10 counts a hang only while the leader can be replaced.
        let irreplaceable =
            one.postgres.hangs() && node.lease().is_some() && !self.has_certain_successor(host);
        if irreplaceable {
            self.count_from_now(host);
        }
        irreplaceable
    }

    /// Replay falls behind on slow storage.
    fn backlog(&self, host: HostId) -> u64 {
        if self.hosts[usize::from(host)].postgres.slow { 2 * BACKLOG_MARGIN } else { 0 }
    }

    /// The node of a standby whose agent and PostgreSQL both answer `by`.
    fn live_standby(&self, peer: HostId, by: HostId) -> Option<&Node> {
        let (one, here, there) = (&self.hosts[usize::from(peer)], Site::Host(by), Site::Host(peer));
        let runs = matches!(one.postgres.process, Process::Recovery(_)) && !one.postgres.hangs();
        one.running().filter(|_| runs && self.passes(here, there) && self.passes(there, here))
    }

    /// Whether enough listed, live standbys satisfy `fit` to elect a successor to a leader whose WAL ends at `end`.
    fn has_electorate(&self, leader: HostId, end: Lsn, fit: impl Fn(&Node) -> bool) -> bool {
        let Some(node) = self.hosts[usize::from(leader)].node() else { return false };
        let Some(rule) = &node.view().rule else { return false };
        let listed = rule.quorum.members.keys().filter_map(|name| self.setup.host(name));
        let voters = listed.filter_map(|peer| self.live_standby(peer, leader)).filter(|peer| {
            let lag = end.0.saturating_sub(peer.instance().data().map_or(0, |data| data.position.lsn.0));
            fit(peer) && (rule.quorum.acks > 0 || lag <= node.config().lag_bytes_max)
        });
        voters.count() >= rule.quorum.seals_needed()
    }

    /// The necessary condition for giving up a primary (I18).
    pub(crate) fn has_possible_successor(&self, leader: HostId) -> bool {
        let published = self.hosts[usize::from(leader)].node().map_or(Lsn(0), Node::published_wal_end);
        let forced = (0..)
            .zip(&self.hosts)
            .any(|(peer, one)| one.consents && self.live_standby(peer, leader).is_some());
        forced || self.has_electorate(leader, published, |_| true)
    }

    /// The sufficient condition for giving up a hung primary (I10).
    fn has_certain_successor(&self, leader: HostId) -> bool {
        let one = &self.hosts[usize::from(leader)];
        let (Some(node), Some(data)) = (one.node(), &one.postgres.data) else { return false };
        self.has_electorate(leader, data.end.max(node.published_wal_end()), |peer| {
            let (view, name) = (node.view(), &peer.config().me);
            let listed = view.rule.as_ref().and_then(|rule| rule.quorum.members.get(name));
            let able = view
                .members
                .get(name)
                .is_some_and(|member| member.priority > 0 && listed == Some(&member.copy));
            let idle = *peer.role() == Role::Standby && !peer.awaits_store() && !peer.is_exiting();
            able && idle && peer.eligibility().is_some()
        })
    }
}
