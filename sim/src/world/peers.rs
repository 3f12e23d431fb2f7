//! Requests between agents: leader probes, failsafe requests, and the query for a successor.

use super::event::{HostId, Site};
use super::host::Message;
use super::output::StepOutput;
use super::postgres::Process;
use super::state::World;
use primacy_core::store::View;
use primacy_core::successor::BACKLOG_MARGIN;
use primacy_core::{Lsn, Node, RequestId, Role};

impl World {
    /// Whether the kernel of `asked` would accept a connection from `by` for the agent or for PostgreSQL, even if those hang.
    pub(super) fn answers_probe(&self, asked: HostId, by: HostId) -> bool {
        let (here, there) = (Site::Host(by), Site::Host(asked));
        let machine = &self.hosts[usize::from(asked)];
        let has_listener = machine.node().is_some() || machine.postgres.process != Process::Down;
        self.passes(here, there)
            && self.passes(there, here)
            && machine.awake()
            && has_listener
            && self.accepts_connections(asked)
    }

    /// Sends a member's answer to a failsafe request back to the leader.
    pub(super) fn answer_failsafe_request(
        &mut self,
        host: HostId,
        request: RequestId,
        granted: bool,
        output: &mut StepOutput,
    ) {
        let asked = &mut self.host(host).asked;
        let Some(at) = asked.iter().position(|(id, ..)| *id == request) else { return };
        let (_, by, grant) = asked.remove(at);
        if granted {
            self.note_lease_activity(host);
        }
        if granted && self.passes(Site::Host(host), Site::Host(by)) {
            self.send(by, Message::Grant(grant), output);
        }
    }

    /// The hung-primary invariant counts a hang only while the leader can be replaced. Returns whether it cannot.
    pub(crate) fn excuse_hang(&mut self, host: HostId) -> bool {
        let machine = &self.hosts[usize::from(host)];
        let Some(node) = machine.running() else { return false };
        let irreplaceable =
            machine.postgres.hangs() && node.lease().is_some() && !self.has_certain_successor(host);
        if irreplaceable {
            self.restart_hang_timer(host);
        }
        irreplaceable
    }

    /// The host's replay backlog in bytes. Replay falls behind only on slow storage.
    pub(crate) fn backlog(&self, host: HostId) -> u64 {
        if self.hosts[usize::from(host)].postgres.slow { 2 * BACKLOG_MARGIN } else { 0 }
    }

    /// The node of a standby whose agent and PostgreSQL both answer `by`.
    pub(super) fn live_standby(&self, peer: HostId, by: HostId) -> Option<&Node> {
        let (machine, here, there) = (&self.hosts[usize::from(peer)], Site::Host(by), Site::Host(peer));
        let runs = matches!(machine.postgres.process, Process::Recovery(_)) && !machine.postgres.hangs();
        let is_linked =
            self.passes(here, there) && self.passes(there, here) && self.accepts_connections(peer);
        machine.running().filter(|_| runs && is_linked)
    }

    /// Whether enough live standbys that `view` lists satisfy `fit` to elect a successor to a leader whose WAL ends at `end`.
    fn has_electorate(&self, leader: HostId, view: &View, end: Lsn, fit: impl Fn(&Node) -> bool) -> bool {
        let Some(node) = self.hosts[usize::from(leader)].node() else { return false };
        let Some(quorum_record) = &view.quorum_record else { return false };
        let listed = quorum_record.quorum.members.keys().filter_map(|name| self.setup.host(name));
        let voters = listed.filter_map(|peer| self.live_standby(peer, leader)).filter(|peer| {
            let lag = end.0.saturating_sub(peer.instance().data().map_or(0, |data| data.position.lsn.0));
            fit(peer) && (quorum_record.quorum.acks > 0 || lag <= node.config().lag_bytes_max)
        });
        voters.count() >= quorum_record.quorum.seals_needed()
    }

    /// Whether a successor might exist. Without one, giving up the primary is a needless failover.
    pub(crate) fn has_possible_successor(&self, leader: HostId) -> bool {
        let published = self.hosts[usize::from(leader)].node().map_or(Lsn(0), Node::published_wal_end);
        let forced = (0..)
            .zip(&self.hosts)
            .any(|(peer, machine)| machine.consents && self.live_standby(peer, leader).is_some());
        // The store may list a standby that has answered before the leader learns that its write was applied.
        let known = self.hosts[usize::from(leader)].node().map(Node::view);
        let elects = |view: &View| self.has_electorate(leader, view, published, |_| true);
        forced || known.is_some_and(elects) || elects(&self.store.view)
    }

    /// Whether a successor certainly exists, so that a hung primary must be given up.
    pub(crate) fn has_certain_successor(&self, leader: HostId) -> bool {
        let machine = &self.hosts[usize::from(leader)];
        let (Some(node), Some(data)) = (machine.node(), &machine.postgres.data) else { return false };
        self.has_electorate(leader, node.view(), data.end.max(node.published_wal_end()), |peer| {
            let (view, name) = (node.view(), &peer.config().me);
            let listed =
                view.quorum_record.as_ref().and_then(|quorum_record| quorum_record.quorum.members.get(name));
            let able = view
                .members
                .get(name)
                .is_some_and(|member| member.priority > 0 && listed == Some(&member.copy));
            let idle = *peer.role() == Role::Standby && !peer.awaits_store() && !peer.is_exiting();
            able && idle && peer.eligibility().is_some()
        })
    }
}
