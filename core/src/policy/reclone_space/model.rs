//! Invariant I32: making room for a clone deletes no data directory without consent, and none in vain. The member waits
//! only if the deletions that the operator has allowed would not make room.
//!
//! Each round applies the plan to a model of one member's disks. The faults are full volumes, old copies of any size,
//! and a second volume that is missing or too small.

use crate::models::*;
use crate::policy::reclone_space::{Consent, OldCopy, Plan, Volume, plan};

const VOLUMES: usize = 2;

/// An old data directory: its bytes on each volume, and whether it has transactions that exist nowhere else.
type Directory = ([u64; VOLUMES], bool);

#[derive(Clone, Debug)]
struct Check {
    rng: Rng,
}

impl Check {
    fn new(seed: u64) -> Check {
        Check { rng: Rng::new(seed.rotate_left(32)) }
    }

    fn advance(&mut self) -> Result<(), String> {
        let rng = &mut self.rng;
        let volumes =
            [(); VOLUMES].map(|()| Volume { free: rng.between(0, 150), needed: rng.between(0, 100) });
        let count = rng.between(0, 3);
        let mut directory =
            |_| ([rng.between(1, 100), rng.between(0, 1) * rng.between(1, 100)], rng.permille(400));
        let old: Vec<Directory> = (0..count).map(&mut directory).collect();
        let elsewhere = if rng.permille(400) { Some(rng.between(0, 200)) } else { None };
        let level = rng.between(0, 2) as usize;
        let consent = [Consent::Never, Consent::Redundant, Consent::Always][level];
        let is_allowed = |index: &usize| level == 2 || level == 1 && !old[*index].1;
        let size = |index: &usize| old[*index].0.iter().sum::<u64>();

        // Whether each volume that old copies occupy has `percent` of the clone's size free once `gone` have left it.
        let fits = |gone: &[usize], percent: u64| {
            (0..VOLUMES).filter(|at| old.iter().any(|(bytes, _)| bytes[*at] > 0)).all(|at| {
                let freed: u64 = gone.iter().map(|index| old[*index].0[at]).sum();
                (volumes[at].free + freed) * 100 >= volumes[at].needed * percent
            })
        };
        let copies: Vec<_> = (0..old.len())
            .map(|index| OldCopy { bytes: &old[index].0, total: size(&index), is_redundant: !old[index].1 })
            .collect();
        let decided = plan(&volumes, &copies, elsewhere, consent);
        let problem = match &decided {
            Plan::Wait { .. } => {
                let allowed: Vec<_> = (0..old.len()).filter(is_allowed).collect();
                if fits(&allowed, 110) { Some("the member waits although it may make room") } else { None }
            }
            Plan::Clone { evacuate, delete } => {
                let gone = [&evacuate[..], delete].concat();
                if !delete.iter().all(is_allowed) {
                    Some("a data directory is deleted without consent")
                } else if evacuate.iter().map(size).sum::<u64>() > elsewhere.unwrap_or(0) {
                    Some("the other volume overflows")
                } else if !gone.is_empty() && fits(&[], 110) {
                    Some("a data directory is removed although the clone fits")
                } else {
                    if fits(&gone, 100) { None } else { Some("the clone starts although it does not fit") }
                }
            }
        };
        problem.map_or(Ok(()), |problem| {
            Err(format!("{problem}: {decided:?} for {volumes:?}, {old:?}, {elsewhere:?} and {consent:?}"))
        })
    }
}

#[test]
fn no_unique_data_is_deleted_for_space() {
    for_seeds(|seed| rounds(Check::new(seed), Check::advance));
}
