//! Invariant I41: a crashed primary gives up its recovery only for a failover that is lossless and shorter, and that leaves
//! the new primary enough synchronous standbys.
//!
//! Each round crashes the primary of a model cluster. The faults are standbys that are down, unlisted or behind in replay, and
//! sessions that commit asynchronously.

use crate::rng::Rng;
use primacy_core::policy::crash::Crash;
use primacy_core::quorum::Quorum;
use primacy_core::successor::Candidacy;
use primacy_core::{DataDirId, Lsn, Name};
use std::collections::BTreeMap;

const MIB: u64 = 1 << 20;

#[derive(Clone, Debug)]
pub(super) struct Check {
    rng: Rng,
    names: [Name; 4],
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
        let fails_over = Crash::new(replay, asynchronous).prefers_failover(&quorum, &running);

        running.retain(|name, _| quorum.members.contains_key(name));
        // The standbys that are down could have been the only ones to confirm a commit.
        let is_lossless = quorum.members.len() - running.len() < quorum.acks && !asynchronous;
        let keeps_standbys = running.len() > quorum.acks;
        let slowest = running.values().map(|standby| standby.backlog).max().unwrap_or(0);
        let problem = match fails_over {
            true if !is_lossless => "fails over although acknowledged commits may be lost",
            true if !keeps_standbys => "fails over to a primary without enough standbys",
            true if slowest >= replay => "fails over to a standby that has more WAL to replay",
            false if is_lossless && keeps_standbys && slowest + 64 * MIB < replay => {
                "waits for a long recovery"
            }
            true | false => return Ok(()),
        };
        Err(format!("{problem}: {replay} bytes to replay, {quorum:?}, running {running:?}"))
    }
}
