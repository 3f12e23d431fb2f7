//! Invariant I41: a crashed primary gives up its recovery only for a failover that is lossless and shorter, and that leaves
//! the new primary enough synchronous standbys.
//!
//! Each round crashes the primary of a model cluster. The faults are standbys that are down, unlisted or behind in receipt or
//! replay, commits that have not waited for them, slots without a copy, and WAL or slots that cannot be examined.

use crate::rng::Rng;
use primacy_core::policy::crash::{Crash, Inventory};
use primacy_core::quorum::Quorum;
use primacy_core::successor::Candidacy;
use primacy_core::{DataDirId, Lsn, Name};
use std::collections::{BTreeMap, BTreeSet};

const MIB: u64 = 1 << 20;

#[derive(Clone, Debug)]
pub(super) struct Check {
    rng: Rng,
    names: [Name; 4],
}

/// What the crashed primary and each standby really have.
#[derive(Debug)]
struct Contents {
    last_commit: Lsn,
    slots: BTreeSet<String>,
    standbys: BTreeMap<Name, (Lsn, BTreeSet<String>)>,
}

impl Contents {
    fn new(rng: &mut Rng, names: &[Name]) -> Contents {
        let slots: BTreeSet<String> = (0..rng.between(0, 2)).map(|number| format!("s{number}")).collect();
        let standby = |name: &Name| {
            let flushed = if rng.permille(300) { rng.between(90, 100) } else { 100 };
            (name.clone(), (Lsn(flushed), slots.iter().filter(|_| rng.permille(850)).cloned().collect()))
        };
        let standbys = names.iter().map(standby).collect();
        Contents { last_commit: Lsn(rng.between(95, 100)), slots, standbys }
    }

    /// What the agent finds out.
    fn examine(&self, rng: &mut Rng, running: &BTreeMap<Name, Candidacy>) -> Inventory {
        let mut known = Inventory::default();
        known.commits_end = rng.permille(900).then_some(self.last_commit);
        known.slots = rng.permille(900).then(|| self.slots.clone());
        for (name, (flushed, copies)) in self.standbys.iter().filter(|(name, _)| running.contains_key(*name))
        {
            known.flushed.insert(name.clone(), *flushed);
            known.copies.insert(name.clone(), copies.clone());
        }
        known
    }

    fn lacks(&self, standby: &Name) -> Option<&'static str> {
        let (flushed, copies) = &self.standbys[standby];
        if *flushed < self.last_commit {
            return Some("fails over to a standby that lacks a commit");
        }
        (*copies != self.slots).then_some("fails over to a standby that lacks a slot")
    }

    /// Holds an election among as few members as it needs. A standby that was down may have returned for it.
    fn lost_in_election(&self, rng: &mut Rng, quorum: &Quorum) -> Option<&'static str> {
        let mut voters: Vec<&Name> = quorum.members.keys().collect();
        while voters.len() > quorum.seals_needed() {
            voters.remove(rng.between(0, voters.len() as u64 - 1) as usize);
        }
        let winner = voters.into_iter().map(|name| (self.standbys[name].0, rng.between(0, 9), name)).max()?;
        self.lacks(winner.2)
    }
}

impl Check {
    pub(super) fn new(seed: u64) -> Check {
        Check { rng: Rng::new(seed.rotate_left(41)), names: ["b", "c", "d", "e"].map(Name::from) }
    }

    pub(super) fn advance(&mut self) -> Result<(), String> {
        let rng = &mut self.rng;
        let mut quorum = Quorum { members: BTreeMap::new(), acks: rng.between(0, 2) as usize };
        let mut running = BTreeMap::new();
        for name in &self.names[..rng.between(1, 4) as usize] {
            if rng.permille(900) {
                quorum.members.insert(name.clone(), DataDirId(1));
            }
            if rng.permille(850) {
                let mut standby = Candidacy::new(Lsn(0));
                standby.backlog = if rng.permille(200) { rng.between(0, 300) * MIB } else { 0 };
                running.insert(name.clone(), standby);
            }
        }
        let (replay, asynchronous) = (rng.between(0, 200) * MIB, rng.permille(100));
        let contents = Contents::new(rng, &self.names);
        let known = contents.examine(rng, &running);
        let fails_over = Crash::new(replay, asynchronous).prefers_failover(&quorum, &running)
            && known.loss(&quorum).is_none();
        let lost = contents.lost_in_election(rng, &quorum);
        let is_known = known.commits_end.is_some() && known.slots.is_some();
        let all_have_all =
            quorum.members.keys().all(|name| running.contains_key(name) && contents.lacks(name).is_none());

        running.retain(|name, _| quorum.members.contains_key(name));
        // The standbys that are down could have been the only ones to confirm a commit.
        let is_lossless = quorum.members.len() - running.len() < quorum.acks && !asynchronous;
        let keeps_standbys = running.len() > quorum.acks;
        let slowest = running.values().map(|standby| standby.backlog).max().unwrap_or(0);
        let problem = match fails_over {
            true if lost.is_some() => lost.unwrap_or_default(),
            true if !is_lossless => "fails over although acknowledged commits may be lost",
            true if !keeps_standbys => "fails over to a primary without enough standbys",
            true if slowest >= replay => "fails over to a standby that has more WAL to replay",
            false
                if is_lossless
                    && is_known
                    && all_have_all
                    && keeps_standbys
                    && slowest + 64 * MIB < replay =>
            {
                "waits for a long recovery"
            }
            true | false => return Ok(()),
        };
        Err(format!("{problem}: {replay} bytes to replay, {quorum:?}, running {running:?}, {contents:?}"))
    }
}
