//! Cascading replication: the agent's use of the [topology policy](primacy_core::policy::topology).
//!
//! A member's report is its node's last observation, so the report of a frozen agent gets arbitrarily stale.
//! An upstream that sends no WAL is avoided at the next probe.

use super::event::{Event, HostId};
use super::output::StepOutput;
use super::postgres::Process;
use super::state::{Setup, World};
use primacy_core::instance::Instance;
use primacy_core::policy::topology::{Commits, Report, Topology, Upstream};
use primacy_core::{Epoch, Lsn, Name};
use std::collections::BTreeMap;

impl Setup {
    /// The host that this host's `replicatefrom` tag names.
    pub(crate) fn replicates_from(&self, host: HostId) -> Option<HostId> {
        *self.layout.upstreams.get(usize::from(host))?
    }

    /// Whether any member has a `replicatefrom` tag.
    pub(crate) fn has_cascade(&self) -> bool {
        self.layout.upstreams.iter().any(Option::is_some)
    }
}

impl World {
    /// The leader that a standby follows in `epoch` while it is configured to stream from `upstream`.
    pub(super) fn followed_leader(&self, host: HostId, upstream: HostId, epoch: Epoch) -> HostId {
        let node = self.hosts[usize::from(host)]
            .node()
            .filter(|_| self.setup.replicates_from(host) == Some(upstream));
        let leader = |view: &primacy_core::store::View| {
            // A standby leader writes no epoch record.
            let lease = view.lease.as_ref().filter(|lease| lease.epoch == epoch).map(|lease| &lease.holder);
            self.setup.host(lease.or(view.epochs.get(&epoch).map(|record| &record.holder))?)
        };
        node.and_then(|node| leader(node.view())).unwrap_or(upstream)
    }

    /// The host from which a standby should stream to follow `leader` in `epoch`.
    pub(super) fn route(&self, host: HostId, leader: HostId, epoch: Epoch) -> HostId {
        let (Some(named), Some(node)) = (
            self.setup.replicates_from(host).filter(|_| !self.is_remote(leader)),
            self.hosts[usize::from(host)].node(),
        ) else {
            return leader;
        };
        let avoided = (!self.can_stream(host, named)).then(|| self.setup.name(named));
        let topology =
            self.topology(leader, epoch).with_commits(Commits::new(node.config(), node.view(), false));
        match topology.route(self.setup.name(host), node.view(), avoided) {
            Upstream::Member(_) => named,
            _ => leader,
        }
    }

    /// Lets an idle agent change its standby's upstream. Returns whether it did.
    pub(super) fn reroute(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = &self.hosts[usize::from(host)];
        let Process::Recovery(Some((current, epoch))) = machine.postgres.process else { return false };
        let is_idle = machine.listens() && machine.order.is_none() && !machine.postgres.hangs();
        if !is_idle || self.setup.replicates_from(host).is_none() {
            return false;
        }
        let chosen = self.route(host, self.followed_leader(host, current, epoch), epoch);
        if chosen != current {
            self.host(host).postgres.process = Process::Recovery(Some((chosen, epoch)));
            output.possible.push(Event::Replicate(host));
        }
        chosen != current
    }

    /// The followers that the agent of a primary reports, given the standbys that are connected to it.
    pub(super) fn reported_followers(
        &self,
        host: HostId,
        connected: BTreeMap<Name, Lsn>,
    ) -> BTreeMap<Name, Lsn> {
        let machine = &self.hosts[usize::from(host)];
        let Some(node) = machine.node().filter(|_| self.setup.has_cascade()) else { return connected };
        let commits = Commits::new(node.config(), node.view(), machine.postgres.acks.needed > 0);
        self.topology(host, node.view().epoch()).followers(connected, node.view(), commits)
    }

    fn topology(&self, leader: HostId, epoch: Epoch) -> Topology {
        let hosts = 0..self.hosts.len() as HostId;
        let reports = hosts.filter_map(|host| Some((self.setup.name(host).clone(), self.report(host)?)));
        Topology::new(self.setup.name(leader).clone(), epoch, reports.collect())
            .with_sites(self.setup.sites().as_ref())
    }

    fn report(&self, host: HostId) -> Option<Report> {
        let machine = &self.hosts[usize::from(host)];
        let (node, mut report) = (machine.node()?, Report::default());
        report.replicate_from = self.setup.replicates_from(host).map(|named| self.setup.name(named).clone());
        if let Instance::Standby { data, source: Some((leader, epoch)), streaming, .. } = node.instance() {
            (report.epoch, report.receiving) = (Some(*epoch), *streaming);
            (report.data_dir, report.end) = (node.persistent_state().copy, data.position.lsn);
            if let Process::Recovery(Some((upstream, _))) = machine.postgres.process
                && self.setup.name(upstream) != leader
            {
                report.upstream = Upstream::Member(self.setup.name(upstream).clone());
            }
        }
        Some(report)
    }
}
