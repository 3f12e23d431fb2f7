//! The other site of a standby cluster, and the `standby_cluster` setting in the store.
//!
//! The site is the last host, named [`REMOTE`], and has no agent. Its server is never a primary of this cluster, so it is modelled
//! as a standby whose WAL grows by itself. The usual faults apply to it, and three have a meaning of their own:
//!
//! | Fault | Meaning |
//! |---|---|
//! | `ModeChanged` | An operator requests the demotion of the cluster, or its promotion |
//! | `PromotedByHand` | The other site fails over to a new timeline |
//! | A cut link from the store | The setting does not reach the agents, which start with the opposite one |

use super::event::{HostId, Site};
use super::host::Host;
use super::output::StepOutput;
use super::postgres::{Data, Process, Timeline};
use super::state::{Setup, World};
use primacy_core::policy::standby_cluster::{self, Contents, REMOTE, Verdict, is_standby_cluster};
use primacy_core::store::Key;
use primacy_core::{ClusterFacts, Epoch, Lsn, Node, instance};

/// The promotion of the cluster must leave at least this many timeline numbers to the failovers of the other site.
const REMOTE_FAILOVERS: u32 = 20;

impl Setup {
    /// The host that stands for the other site, if this world has one.
    pub fn remote_site(&self) -> Option<HostId> {
        self.configs
            .last()
            .filter(|config| config.me.as_str() == REMOTE)
            .map(|_| self.configs.len() as HostId - 1)
    }
}

impl World {
    fn remote(&self) -> Option<&Host> {
        self.setup.remote_site().map(|remote| &self.hosts[usize::from(remote)])
    }

    /// Whether `host` stands for the other site.
    pub fn is_remote(&self, host: HostId) -> bool {
        self.setup.remote_site() == Some(host)
    }

    /// Whether the store describes a standby cluster.
    pub fn is_standby_cluster(&self) -> bool {
        is_standby_cluster(&self.store.view)
    }

    /// Whether the configuration in the store asks for a standby cluster.
    pub(crate) fn wants_standby_cluster(&self) -> bool {
        self.remote().is_some_and(|remote| remote.trusting)
    }

    /// The epoch that promoted or demoted the cluster although no operator had asked for that, if there is one.
    pub(crate) fn unrequested_change(&self) -> Option<Epoch> {
        self.remote().map(|remote| remote.doubts).filter(|epoch| *epoch > Epoch(0))
    }

    /// Whether an operator has requested a re-clone of the only data directory that could lead this standby cluster.
    pub(crate) fn has_discarded_standby_leader(&self) -> bool {
        let record = self.store.view.quorum_record.as_ref().filter(|record| record.quorum.members.is_empty());
        record.filter(|_| self.is_standby_cluster()).is_some_and(|record| {
            let is_discarded = |host: &Host| {
                host.given_up == Some(record.leader_copy) && host.saved.copy != record.leader_copy
            };
            self.hosts.iter().any(is_discarded)
        })
    }

    /// An operator adds or removes `standby_cluster`.
    pub(super) fn request_site_change(&mut self, remote: HostId) -> bool {
        let site = self.host(remote);
        (site.trusting, site.consents) = (!site.trusting, true);
        // A cluster that has had no leader cannot pass its data to the other site, even if a member has run initdb.
        if site.trusting && site.postgres.data.is_none() && self.store.view.lease.is_none() {
            self.take_over_remotely(remote, Data::new(remote));
        }
        true
    }

    /// Records a promotion or demotion that the store has just committed. No commit that the first standby leader has may be lost
    /// later, in any replication mode.
    pub(super) fn audit_site_change(&mut self, was_standby: bool, leader: HostId) {
        let Some(remote) = self.setup.remote_site().filter(|_| was_standby != self.is_standby_cluster())
        else {
            return;
        };
        let (epoch, is_pending) = (self.epoch(), self.wants_standby_cluster() != self.is_standby_cluster());
        let site = self.host(remote);
        if !std::mem::replace(&mut site.consents, is_pending) {
            site.doubts = epoch;
        }
        let theirs =
            site.postgres.data.as_ref().and_then(Data::timeline).filter(|it| it.by == remote).copied();
        let is_reachable =
            |theirs: Timeline| (theirs.epoch.0..=theirs.epoch.0 + REMOTE_FAILOVERS).contains(&epoch.0);
        if was_standby && !self.setup.instant && theirs.is_some_and(is_reachable) {
            self.record.reused = Some(epoch);
        }
        let Some(data) = self.hosts[usize::from(leader)].postgres.data.clone().filter(|_| !was_standby)
        else {
            return;
        };
        for (&(timeline, by), end) in &self.record.acknowledged {
            if let Some(reached) = data.reaches(timeline, by) {
                let kept = self.record.promised.entry((timeline, by)).or_default();
                *kept = reached.min(*end).max(*kept);
            }
        }
        // The first leader of a new standby cluster has only a copy, which does not replace the other site's later WAL.
        let theirs = self.host(remote).postgres.data.clone().filter(|theirs| data.can_stream_from(theirs));
        self.take_over_remotely(remote, theirs.filter(|_| self.record.promotions.is_empty()).unwrap_or(data));
    }

    /// The other site has received `data`, and is promoted.
    fn take_over_remotely(&mut self, remote: HostId, data: Data) {
        self.host(remote).postgres.data = Some(Data { kept_from: Lsn(0), ..data });
        self.remote_fails_over(remote);
    }

    /// The other site begins the next timeline, as PostgreSQL would. This cluster may have used that number too, even at the same
    /// position.
    pub(super) fn remote_fails_over(&mut self, remote: HostId) -> bool {
        let Some(mut data) = self.host(remote).postgres.data.clone() else { return false };
        let last = data.timeline().map(|timeline| timeline.epoch).unwrap_or_default();
        if data.end > Lsn(0) {
            data.timelines.push(Timeline { epoch: last.next(), by: remote, start: data.end });
        }
        data.end = Lsn(data.end.0 + 1);
        let server = &mut self.host(remote).postgres;
        (server.data, server.process) = (Some(data), Process::Recovery(None));
        true
    }

    /// A client commits at the other site, which nothing stops after a promotion of this cluster.
    pub(super) fn remote_commit(&mut self, remote: HostId, output: &mut StepOutput) -> bool {
        let Host { up: true, postgres: server, .. } = self.host(remote) else { return false };
        let Some(data) = &mut server.data else { return false };
        (data.end, server.process) = (Lsn(data.end.0 + 1), Process::Recovery(None));
        self.enable_replication(remote, output);
        true
    }

    /// What the agent of `host` finds when it compares its WAL with that of `source`; `None` if it relies on nonces instead.
    pub(super) fn verdict(&self, host: HostId, source: HostId) -> Option<Verdict> {
        self.setup.remote_site()?;
        let [machine, upstream] = [host, source].map(|host| &self.hosts[usize::from(host)]);
        let (ours, theirs) = machine.postgres.data.as_ref().zip(upstream.postgres.data.as_ref())?;
        let [own, other] = [ours, theirs].map(|it| instance::Data {
            system: it.system,
            position: it.position(),
            forks: it.forks(),
        });
        let (view, me) = (&self.store.view, self.setup.name(host));
        if !self.is_remote(source) && !standby_cluster::must_verify(view, me, machine.saved.copy, &own) {
            return None;
        }
        let end = standby_cluster::common_end(&own, &other).lsn;
        let writer = |data: &Data| data.timelines.iter().rfind(|timeline| timeline.start < end).copied();
        let contents = match (end < theirs.kept_from, writer(ours) == writer(theirs)) {
            (true, _) => Contents::Unknown,
            (false, true) => Contents::Same,
            (false, false) => Contents::Different,
        };
        Some(standby_cluster::verdict(&own, &other, standby_cluster::has_written(view, &own), contents))
    }

    /// Whether the agent finds that `host` cannot follow `source`.
    pub(crate) fn has_diverged(&self, host: HostId, source: HostId) -> bool {
        self.verdict(host, source).is_some_and(Verdict::needs_repair)
    }

    /// Whether the agent finds that `pg_rewind` could take another timeline of `source` for one of `host`.
    pub(super) fn is_unrewindable(&self, host: HostId, source: HostId) -> bool {
        self.verdict(host, source)
            .is_some_and(|it| it.needs_repair() && !matches!(it, Verdict::Rewindable(_)))
    }

    /// Completes the facts of a starting agent with the worst case: settings from before the last change.
    pub(super) fn with_initial_cluster_mode(&self, node: Node) -> Node {
        let mut facts = node.cluster().clone();
        let is_outdated = self.setup.remote_site().is_some() && self.store.view.lease.is_some();
        facts.standby_cluster = self.wants_standby_cluster() != is_outdated;
        if self.setup.remote_site().is_some() && !self.setup.instant {
            facts.awaits_configuration = self.wants_standby_cluster() && !self.is_standby_cluster();
        }
        node.with_cluster(facts)
    }

    /// Passes the stored setting to an agent that can read it. Returns whether its facts changed.
    pub(super) fn confirm_cluster_mode(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let Some(remote) = self.setup.remote_site() else { return false };
        let Some(node) = self.hosts[usize::from(host)].running() else { return false };
        let mut facts: ClusterFacts = node.cluster().clone();
        facts.standby_cluster = self.wants_standby_cluster();
        facts.awaits_configuration = false;
        facts.standby_cluster_as_of = node.view().revision(&Key::Initialize);
        let is_withheld = self.cuts.contains(&(Site::Store, Site::Host(remote)));
        if facts == *node.cluster()
            || is_withheld
            || !self.store.up
            || !self.passes(Site::Store, Site::Host(host))
        {
            return false;
        }
        self.step_node(host, primacy_core::Input::Cluster(facts), output)
    }
}
