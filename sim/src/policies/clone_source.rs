//! Invariant I22: a member clones only another fit standby that offers it, replays promptly, and has no WAL that the
//! primary lacks. If such a standby streams on the primary's timeline, the primary is not cloned.
//!
//! The standbys' positions come from the simulated world. The faults are missing `clonefrom` tags, corrupt pages and delayed replay.

use crate::rng::Rng;
use crate::world::World;
use crate::world::postgres::{Process, Timeline};
use primacy_core::policy::clone_source::{Standby, choose};
use primacy_core::{Fitness, Lsn};

/// The primary is assumed to retain one WAL segment behind a standby's receive position.
const SEGMENT_BYTES: u64 = 16 << 20;

/// The member names, by host index.
const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

#[derive(Clone, Debug, Default)]
pub(super) struct Check {}

impl Check {
    pub(super) fn advance(&mut self, world: &World, rng: &mut Rng) -> Result<(), String> {
        let epoch = world.store.view.epoch();
        let elected = world.record.promotions.get(&epoch);
        let primaries = (0..).zip(&world.hosts).filter(|(_, host)| host.postgres.process == Process::Primary);
        let mut primaries = primaries.filter_map(|(id, host)| Some((id, host.postgres.data.as_ref()?)));
        let Some((primary_host, primary)) = primaries.find(|(_, data)| data.timeline() == elected) else {
            return Ok(());
        };
        // Once a server was promoted manually, timeline numbers are ambiguous. Only the
        // lineage check after the clone protects against that.
        let mut timelines =
            world.hosts.iter().flat_map(|host| &host.postgres.data).flat_map(|data| data.timelines.iter());
        if timelines.any(Timeline::is_by_hand) {
            return Ok(());
        }
        let (mut standbys, mut safe, mut ideal) = (Vec::new(), Vec::new(), false);
        let me = NAMES[rng.between(0, world.hosts.len() as u64 - 1) as usize % NAMES.len()];
        for ((id, host), name) in (0..).zip(&world.hosts).zip(NAMES) {
            let Some(data) = &host.postgres.data else { continue };
            // A primary whose storage has lost writes can be behind its standbys, which then cannot stream.
            let streaming = matches!(host.postgres.process, Process::Recovery(Some(_)))
                && (!world.record.forgetful || world.streams(id) == Some(primary_host));
            let (offers_clone, end) = (rng.permille(800), data.position());
            let replay_lag = if rng.permille(200) { rng.between(0, 2 * SEGMENT_BYTES) } else { 0 };
            let (received, replayed) = (Lsn(end.lsn.0 + replay_lag), end.lsn);
            let fitness = if rng.permille(100) { Fitness::CorruptPages } else { Fitness::Fit };
            standbys.push(Standby {
                name,
                offers_clone,
                fitness,
                streaming,
                timeline: end.epoch,
                received,
                replayed,
            });
            let contained = data.timeline().is_some_and(|last| primary.holds(last.epoch, last.by, end.lsn));
            if name != me
                && offers_clone
                && fitness.is_fit()
                && streaming
                && replay_lag <= SEGMENT_BYTES
                && contained
            {
                safe.push(name);
                ideal |= data.timeline() == elected;
            }
        }
        match choose(me, epoch, &standbys) {
            Some(source) if !safe.contains(&source) => Err(format!(
                "{me} would clone {source}, which does not offer it, is unfit, replays late or has WAL that the primary lacks"
            )),
            None if ideal => Err(format!("{me} would clone the primary although a standby is suitable")),
            _ => Ok(()),
        }
    }
}
