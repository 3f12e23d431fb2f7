//! Whether a cluster would survive the loss of a site in its present state.

use super::Home;
use crate::protocol::records::QuorumRecord;
use crate::types::{Config, Name, Sites, Strict};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// The state of a cluster. Start from [`Cluster::new`].
#[derive(Clone, Debug)]
pub struct Cluster<'a> {
    /// The members' sites.
    pub sites: &'a Sites,
    /// The cluster's settings. Those of a single member are not read.
    pub config: &'a Config,
    /// Whether strict mode is in effect.
    pub is_strict: bool,
    /// The stored quorum record.
    pub record: &'a QuorumRecord,
    /// The standbys that receive WAL.
    pub running: BTreeSet<Name>,
    /// The members that can be promoted.
    pub promotable: BTreeSet<Name>,
    /// The members that can be synchronous standbys.
    pub acknowledging: BTreeSet<Name>,
    /// The store's voters, and whether each is healthy. It is empty if they are unknown.
    pub voters: BTreeMap<Name, bool>,
}

/// A reason why the loss of a site would stop writes or lose commits.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Weakness {
    /// Only `remaining` healthy voters of the store are known to be in other sites, and its quorum is `needed`.
    StoreQuorum { remaining: usize, needed: usize },
    /// No electable standby runs in another site.
    NoSuccessor,
    /// These standbys are not known to be remote, and can acknowledge a commit without a remote one.
    LocalCommits { standbys: Vec<Name> },
    /// An election would need the WAL seals of these remote standbys, which are down.
    MissingSeals { standbys: Vec<Name> },
    /// Replication is asynchronous, so the failover can lose commits.
    Asynchronous,
    /// In strict mode, commits would block, because only `remaining` of the `needed` standbys could acknowledge them.
    CommitsBlock { remaining: usize, needed: usize },
}

impl<'a> Cluster<'a> {
    /// A cluster without running standbys and with an unknown store.
    pub fn new(sites: &'a Sites, config: &'a Config, record: &'a QuorumRecord) -> Cluster<'a> {
        Cluster {
            sites,
            config,
            is_strict: config.strict == Strict::On,
            record,
            running: BTreeSet::new(),
            promotable: BTreeSet::new(),
            acknowledging: BTreeSet::new(),
            voters: BTreeMap::new(),
        }
    }

    /// The reasons why the cluster would not continue by itself, and with every commit, if `site` were lost now.
    pub fn weaknesses(&self, site: &str) -> Vec<Weakness> {
        let survives = |name: &Name| self.sites.of(name).is_some_and(|own| own != site);
        let mut found = Vec::new();
        let remaining =
            self.voters.iter().filter(|(name, is_healthy)| **is_healthy && survives(name)).count();
        let needed = self.voters.len() / 2 + 1;
        if !self.voters.is_empty() && remaining < needed {
            found.push(Weakness::StoreQuorum { remaining, needed });
        }
        let leader = &self.record.leader;
        let mut leaders = Vec::from([leader]);
        if let Some(home) = Home::of(self.sites, leader).filter(|home| home.site() == site) {
            let can_lead = |name: &&Name| self.running.contains(*name) && self.promotable.contains(*name);
            leaders =
                self.record.quorum.members.keys().filter(|name| survives(name)).filter(can_lead).collect();
            found.extend(self.election_weakness(home, !leaders.is_empty()));
        }
        // Any of the successors can win.
        let acknowledging = |leader: &&Name| {
            let home = Home::of(self.sites, leader);
            let is_usable = |name: &&Name| {
                name != leader
                    && self.sites.of(name) != Some(site)
                    && home.is_none_or(|home| home.allows(name))
            };
            self.running.intersection(&self.acknowledging).filter(is_usable).count()
        };
        let needed = if self.is_strict { self.config.acks } else { 0 };
        if let Some(remaining) =
            leaders.iter().map(acknowledging).min().filter(|remaining| *remaining < needed)
        {
            found.push(Weakness::CommitsBlock { remaining, needed });
        }
        found
    }

    fn election_weakness(&self, home: Home<'_>, has_successor: bool) -> Option<Weakness> {
        let quorum = &self.record.quorum;
        let remote = || quorum.members.keys().filter(|name| home.is_remote(name));
        let others: Vec<Name> = quorum.members.keys().filter(|name| !home.is_remote(name)).cloned().collect();
        if quorum.acks > 0 && !others.is_empty() && !home.survives_loss(quorum) {
            return Some(Weakness::LocalCommits { standbys: others });
        }
        if !has_successor {
            return Some(Weakness::NoSuccessor);
        }
        if quorum.acks == 0 {
            return Some(Weakness::Asynchronous);
        }
        let down: Vec<Name> = remote().filter(|name| !self.running.contains(*name)).cloned().collect();
        if remote().count() - down.len() < quorum.seals_needed() {
            Some(Weakness::MissingSeals { standbys: down })
        } else {
            None
        }
    }
}
