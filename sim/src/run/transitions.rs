//! Counts the role transitions of a run.

use crate::world::Transition;
use ahash::AHashMap;
use std::collections::BTreeMap;

/// Counts by the addresses of the labels, which is much faster than by their text.
#[derive(Clone, Default)]
pub(super) struct TransitionCounts(AHashMap<(usize, usize, usize), (Transition, u64)>);

impl TransitionCounts {
    pub(super) fn add(&mut self, transition: Transition) {
        let key = |label: &str| label.as_ptr().addr() << 6 ^ label.len();
        let (before, input, after) = transition;
        self.0.entry((key(before), key(input), key(after))).or_insert((transition, 0)).1 += 1;
    }

    /// Adds the counts to `total`, where equal labels at different addresses are merged.
    pub(super) fn drain_into(&mut self, total: &mut BTreeMap<Transition, u64>) {
        for (_, (transition, count)) in self.0.drain() {
            *total.entry(transition).or_default() += count;
        }
    }
}
