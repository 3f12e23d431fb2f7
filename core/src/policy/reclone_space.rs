//! Decides what happens to old data directories when a clone does not fit beside them.
//!
//! A copy is moved to another volume in preference to being deleted, and is deleted only with the operator's consent.
//! Nothing is moved or deleted unless that makes enough room.

#[cfg(test)]
mod model;

use alloc::vec::Vec;

/// The old data directories that the operator allows the agent to delete when a clone needs their space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Consent {
    /// None of them.
    #[default]
    Never,
    /// Those that hold no transaction that the leader lacks.
    Redundant,
    /// All of them.
    Always,
}

impl Consent {
    /// Whether a copy may be deleted.
    pub fn covers(self, is_redundant: bool) -> bool {
        match self {
            Consent::Never => false,
            Consent::Redundant => is_redundant,
            Consent::Always => true,
        }
    }
}

/// A file system that the clone writes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    /// The bytes that are free.
    pub free: u64,
    /// The estimated bytes that the clone writes.
    pub needed: u64,
}

impl Volume {
    /// The bytes that must be freed. The estimate is raised by 5 %, because the source keeps growing.
    pub fn shortage(&self) -> u64 {
        self.needed.saturating_add(self.needed / 20).saturating_sub(self.free)
    }
}

/// An existing data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OldCopy<'a> {
    /// The bytes that it occupies on each volume.
    pub bytes: &'a [u64],
    /// The bytes that it would occupy on another volume.
    pub total: u64,
    /// The leader has all of its transactions.
    pub is_redundant: bool,
}

/// The outcome of [`plan`]. Numbers are indexes into its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Start the clone, after making room if a list is not empty.
    Clone {
        /// The copies to move to the other volume.
        evacuate: Vec<usize>,
        /// The copies to delete, in this order.
        delete: Vec<usize>,
    },
    /// Change nothing until the operator has chosen.
    Wait {
        /// A volume that lacks space.
        volume: usize,
    },
}

/// Plans a clone. `copies` are ordered from the oldest to the newest, and `elsewhere` is the free space in bytes on the
/// volume to which they may be moved.
///
/// A volume that holds no old copy never causes a wait: there is nothing to choose, and a file system that compresses may
/// need far less than the estimate.
pub fn plan(volumes: &[Volume], copies: &[OldCopy<'_>], elsewhere: Option<u64>, consent: Consent) -> Plan {
    let on = |copy: &OldCopy<'_>, volume: usize| copy.bytes.get(volume).copied().unwrap_or(0);
    let is_shared = |volume: usize| copies.iter().any(|copy| on(copy, volume) > 0);
    let mut short: Vec<u64> =
        volumes.iter().enumerate().map(|(at, it)| if is_shared(at) { it.shortage() } else { 0 }).collect();
    let mut evacuate = Vec::new();
    let mut delete = Vec::new();
    let mut room = elsewhere;
    // The copies with unique transactions have the first claim to the other volume, and are the last to be deleted.
    for (moves, redundant) in [(true, false), (true, true), (false, true), (false, false)] {
        for (index, copy) in copies.iter().enumerate().filter(|(_, copy)| copy.is_redundant == redundant) {
            let helps = short.iter().enumerate().any(|(at, short)| *short > 0 && on(copy, at) > 0);
            if !helps || evacuate.contains(&index) {
                continue;
            }
            if moves && room >= Some(copy.total) {
                room = room.map(|room| room - copy.total);
                evacuate.push(index);
            } else if !moves && consent.covers(copy.is_redundant) {
                delete.push(index);
            } else {
                continue;
            }
            for (at, short) in short.iter_mut().enumerate() {
                *short = short.saturating_sub(on(copy, at));
            }
        }
    }
    match short.iter().position(|short| *short > 0) {
        Some(volume) => Plan::Wait { volume },
        None => Plan::Clone { evacuate, delete },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HALF_FULL: [Volume; 1] = [Volume { free: 40, needed: 60 }];

    fn copy(bytes: &[u64], is_redundant: bool) -> OldCopy<'_> {
        OldCopy { bytes, total: bytes.iter().sum(), is_redundant }
    }

    fn clone(evacuate: &[usize], delete: &[usize]) -> Plan {
        Plan::Clone { evacuate: evacuate.into(), delete: delete.into() }
    }

    #[test]
    fn a_copy_is_deleted_only_with_consent_that_covers_it() {
        let plans = |is_redundant| {
            [Consent::Never, Consent::Redundant, Consent::Always]
                .map(|consent| plan(&HALF_FULL, &[copy(&[60], is_redundant)], None, consent))
        };
        let wait = || Plan::Wait { volume: 0 };
        assert_eq!(plans(true), [wait(), clone(&[], &[0]), clone(&[], &[0])]);
        assert_eq!(plans(false), [wait(), wait(), clone(&[], &[0])]);
    }

    #[test]
    fn nothing_is_touched_if_the_clone_fits_or_can_never_fit() {
        let with =
            |free, needed| plan(&[Volume { free, needed }], &[copy(&[60], true)], Some(99), Consent::Always);
        assert_eq!(with(63, 60), clone(&[], &[]));
        assert_eq!(with(62, 60), clone(&[0], &[]));
        assert_eq!(with(40, 100), Plan::Wait { volume: 0 });
        assert_eq!(
            plan(&HALF_FULL, &[], None, Consent::Never),
            clone(&[], &[]),
            "there is nothing to choose"
        );
    }

    #[test]
    fn unique_data_is_moved_first_and_deleted_last() {
        let copies = [copy(&[15], true), copy(&[15], false), copy(&[15], true)];
        assert_eq!(plan(&HALF_FULL, &copies, Some(15), Consent::Always), clone(&[1], &[0]));
        assert_eq!(plan(&HALF_FULL, &copies, Some(14), Consent::Always), clone(&[], &[0, 2]));
    }

    #[test]
    fn each_volume_counts_separately() {
        let volumes = [Volume { free: 900, needed: 60 }, HALF_FULL[0]];
        let copies = [copy(&[500, 0], true), copy(&[10, 60], true)];
        assert_eq!(plan(&volumes, &copies, None, Consent::Never), Plan::Wait { volume: 1 });
        assert_eq!(plan(&volumes, &copies, None, Consent::Redundant), clone(&[], &[1]));
    }
}
