//! How far the hosts' watches are behind, in a run with [merged updates](super::merged_updates).

use crate::plan::DOCUMENT_SEEDS;
use crate::rng::Rng;
use crate::world::layout::HOSTS_MAX;
use primacy_core::store::View;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(super) struct WatchLag {
    pub rng: Rng,
    /// For each host whose watch is behind, the last state that it has reported.
    pub reported: [Option<Arc<View>>; HOSTS_MAX as usize],
}

impl WatchLag {
    pub(super) fn new(seed: u64) -> Option<WatchLag> {
        let rng = Rng::new(seed.rotate_left(24));
        DOCUMENT_SEEDS.contains(&seed).then(|| WatchLag { rng, reported: Default::default() })
    }
}
