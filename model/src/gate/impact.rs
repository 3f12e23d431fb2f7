//! The members that an outage removes, and the settings that then prevent a failover or lose a commit.

use primacy_core::Config;
use primacy_sim::cluster::{Cluster, Member};
use primacy_sim::world::event::{Fault, HostId, Site};
use std::cmp::Reverse;

pub(super) const ETCD_QUORUM: &str = "no etcd quorum remains; place the voters so that a majority survives each host and \
     site, for example with a witness (primacy.witness) on a third one";

pub(super) const NO_STANDBY: &str = "no standby remains; add a member on another host or site";

pub(super) const STRICT: &str = "commits block, because too few synchronous standbys remain; add one, lower \
     synchronous_node_count, or turn off synchronous_mode_strict";

/// An outage in a cluster. A switchover has no faults.
pub(super) struct Impact<'a> {
    pub cluster: &'a Cluster,
    pub name: &'a str,
    pub faults: &'a [Fault],
}

/// The standbys that can replace the primary. In a synchronous mode, these are also the ones that can acknowledge commits.
pub(super) fn candidates(cluster: &Cluster) -> impl Iterator<Item = usize> {
    standbys(cluster).filter(|at| exclusion(cluster, &cluster.members[*at]).is_none())
}

fn standbys(cluster: &Cluster) -> impl Iterator<Item = usize> {
    (0..cluster.members.len()).filter(|at| *at != cluster.primary)
}

/// The settings of which one keeps this standby from being a candidate.
fn exclusion(cluster: &Cluster, standby: &Member) -> Option<&'static str> {
    match (standby.config.priority, standby.config.sync_priority) {
        (0, 0) => Some("nofailover and nosync, or nostream or recovery_min_apply_delay,"),
        (0, _) => Some("nofailover or failover_priority: 0"),
        _ if standby.config.acks == 0 => None,
        (_, 0) => Some("nosync or sync_priority: 0"),
        _ if !cluster.site_permits(&cluster.members[cluster.primary], standby) => {
            Some("the restriction of synchronous_cross_site")
        }
        _ => standby.replicate_from.filter(|from| *from != cluster.primary).map(|_| "replicatefrom"),
    }
}

impl Impact<'_> {
    fn config(&self) -> &Config {
        &self.cluster.members[self.cluster.primary].config
    }

    /// Whether this member can neither lead nor take part in an election while the outage lasts.
    fn removes(&self, member: usize) -> bool {
        let host = member as HostId;
        let cut_off = Fault::Cut(Site::Host(host), Site::Store);
        let faults = [Fault::HostDies(host), Fault::AgentDies(host), Fault::AgentFreezes(host), cut_off];
        faults.iter().any(|fault| self.faults.contains(fault))
    }

    /// Whether the keys `site` put this member and the primary into different sites.
    fn is_remote(&self, member: usize) -> bool {
        let [own, primary] =
            [member, self.cluster.primary].map(|at| self.cluster.members[at].configured_site);
        own.is_some() && primary.is_some() && own != primary
    }

    /// Whether the members lose etcd and nothing else, which failsafe mode bridges.
    fn affects_only_etcd(&self) -> bool {
        let is_etcd = |fault: &Fault| {
            matches!(fault, Fault::StoreDown | Fault::Cut(Site::Store, _) | Fault::Cut(_, Site::Store))
        };
        !self.faults.is_empty() && self.faults.iter().all(is_etcd)
    }

    fn removes_primary(&self) -> bool {
        self.removes(self.cluster.primary) && !self.affects_only_etcd()
    }

    pub(super) fn needs_failover(&self) -> bool {
        self.faults.is_empty() || self.removes_primary()
    }

    /// Whether this is the outage of all of etcd, in which no configuration can fail over.
    pub(super) fn is_etcd_outage(&self) -> bool {
        self.name == "etcd-outage"
    }

    /// A reason for a loss that the worlds cannot show, because they have no parameters and one choice of synchronous standbys.
    pub(super) fn unmodelled_loss(&self) -> Option<String> {
        let (lowered, primary) = (&self.cluster.lowered_durability, self.cluster.primary as HostId);
        if !lowered.is_empty()
            && (self.removes_primary() || self.faults.contains(&Fault::PostgresDies(primary)))
        {
            return Some(format!("{}; set it to on", lowered.join("; set it to on; ")));
        }
        self.shared_fate().filter(|_| self.config().chosen && self.faults.contains(&Fault::HostDies(primary)))
    }

    /// Explains a loss that the search has found.
    pub(super) fn loss_cause(&self) -> String {
        if self.config().acks == 0 {
            return "synchronous_mode is off, so commits wait for no standby; set synchronous_mode: quorum"
                .to_owned();
        }
        let cause = self.no_candidate().or_else(|| self.shared_fate());
        cause.unwrap_or_else(|| "the primary can commit alone; set synchronous_mode_strict: true".to_owned())
    }

    /// A setting that prevents a failover or blocks commits, even if some order of events reaches a new primary.
    pub(super) fn obstacle(&self) -> Option<String> {
        if self.faults.contains(&Fault::StoreDown) {
            // No other outage stands for the loss of a host that runs only etcd.
            let etcd = &self.cluster.etcd;
            let needs_one_host = etcd.len() < 3 && etcd.iter().any(|voter| voter.member.is_none());
            return (!self.is_etcd_outage() || needs_one_host).then(|| ETCD_QUORUM.to_owned());
        }
        if !self.needs_failover() {
            // An isolated primary with etcd's majority on its host keeps the lease, but no client reaches it.
            let is_isolated = self.name == "primary-partition" && !self.removes(self.cluster.primary);
            return is_isolated.then(|| ETCD_QUORUM.to_owned());
        }
        if self.cluster.paused && self.removes_primary() {
            return Some(
                "the cluster is in maintenance mode; remove pause from the dynamic configuration".to_owned(),
            );
        }
        let remaining = candidates(self.cluster).filter(|at| !self.removes(*at)).count();
        // A cascaded standby can become synchronous under the new primary, so the search and the simulation decide that case.
        let has_cascade = self.cluster.members.iter().any(|member| member.replicate_from.is_some());
        let blocks = self.config().strict == primacy_core::Strict::On
            && self.removes_primary()
            && !has_cascade
            && remaining <= self.config().acks;
        self.no_candidate().or_else(|| self.shared_fate()).or_else(|| blocks.then(|| STRICT.to_owned()))
    }

    /// Explains why none of the remaining candidates is elected.
    pub(super) fn election_cause(&self) -> &'static str {
        match self.config().acks {
            0 => "no standby may be elected; raise maximum_lag_on_failover, or set synchronous_mode: quorum",
            _ => "no standby may be elected; raise synchronous_node_count, or add a standby that survives",
        }
    }

    fn no_candidate(&self) -> Option<String> {
        let remaining =
            standbys(self.cluster).filter(|at| !self.removes(*at)).map(|at| &self.cluster.members[at]);
        let remedies =
            remaining.map(|it| Some(format!("{} from {}", exclusion(self.cluster, it)?, it.name())));
        let remedies: Vec<_> = remedies.collect::<Option<_>>()?;
        Some(if remedies.is_empty() {
            NO_STANDBY.to_owned()
        } else {
            format!("no remaining standby is eligible; remove {}", remedies.join(", or "))
        })
    }

    /// Reports that the standbys which fail with the primary are enough to acknowledge a commit.
    fn shared_fate(&self) -> Option<String> {
        let (config, members) = (self.config(), &self.cluster.members);
        let mut ranked: Vec<_> = candidates(self.cluster).collect();
        // The worst choice that the primary may make. With quorum commit, priorities have no effect.
        ranked.sort_by_key(|at| {
            (Reverse(config.chosen.then_some(members[*at].config.sync_priority)), !self.removes(*at))
        });
        let remote = ranked.iter().filter(|at| self.is_remote(**at));
        // Each commit then waits for a remote standby.
        if self.cluster.cross_site.wants_remote()
            && remote.clone().count() > 0
            && remote.clone().all(|at| !self.removes(*at))
        {
            return None;
        }
        let lost: Vec<_> =
            ranked.iter().filter(|at| self.removes(**at)).map(|at| members[*at].name()).collect();
        let suffice = config.acks > 0 && ranked.iter().take(config.acks).all(|at| self.removes(*at));
        (suffice && self.removes_primary() && lost.len() < ranked.len()).then(|| {
            format!(
                "the standbys that fail with the primary suffice to acknowledge a commit; set site on each member and \
                 leave synchronous_cross_site at prefer_remote, raise synchronous_node_count to {}, or set nosync on {}",
                lost.len() + 1,
                lost.join(" and ")
            )
        })
    }
}
