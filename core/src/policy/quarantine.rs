//! Decides which quarantined data directories are deleted without an operator.

use crate::types::Span;

/// The minimum age for a deletion, whatever the settings: an operator may be examining the directory.
const MIN_AGE: Span = Span::secs(3_600);

/// A quarantined data directory.
#[derive(Clone, Copy, Debug)]
pub struct Directory {
    /// It is a whole data directory, and not the remains of a clone.
    pub is_complete: bool,
    /// The leader has every transaction that can be recovered from it.
    pub is_redundant: bool,
    /// The time since the quarantine that it records.
    pub age: Span,
    /// The time that has certainly passed since, even if the clock was wrong then.
    pub certain_age: Span,
}

/// Whether to delete the first of `directories`, which are ordered from the oldest. The newest `count` complete ones stay, and at
/// least one. So does a complete one that may be the only copy of a transaction. Any other goes at `max_age`, or earlier if a
/// clone `lacks_space`.
pub fn is_expired(directories: &[Directory], count: usize, max_age: Span, lacks_space: bool) -> bool {
    let Some((oldest, newer)) = directories.split_first() else { return false };
    let is_kept = oldest.is_complete && newer.iter().filter(|it| it.is_complete).count() < count.max(1);
    let is_unique = oldest.is_complete && !oldest.is_redundant;
    if is_unique {
        return false;
    }
    !is_kept && oldest.age.min(oldest.certain_age) >= MIN_AGE && (oldest.age >= max_age || lacks_space)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    fn hours(count: u64) -> Span {
        Span::secs(count * 3_600)
    }

    proptest! {
        #[test]
        fn recent_directories_and_the_newest_complete_ones_stay(
            found in prop::collection::vec((any::<bool>(), 0..5u64, 0..5u64, any::<bool>()), 0..7),
            (count, max_age, lacks_space) in (0..4usize, 0..5u64, any::<bool>()),
        ) {
            let describe = |&(is_complete, age, certain_age, is_redundant): &(bool, u64, u64, bool)| {
                Directory { is_complete, is_redundant, age: hours(age), certain_age: hours(certain_age) }
            };
            let all: Vec<_> = found.iter().map(describe).collect();
            let complete = (0..all.len()).rev().filter(|at| all[*at].is_complete);
            let protected: Vec<_> = complete.take(count.max(1)).collect();
            for (at, (is_complete, age, certain_age, is_redundant)) in found.iter().enumerate() {
                let is_unique = *is_complete && !is_redundant;
                let stays = is_unique || protected.contains(&at) || *age == 0 || *certain_age == 0 || *age < max_age && !lacks_space;
                prop_assert_eq!(is_expired(&all[at..], count, hours(max_age), lacks_space), !stays);
            }
        }
    }
}
