//! Runs the property tests that check one policy against a model of its surroundings, with faults drawn from a seed.

use proptest::prelude::{ProptestConfig, TestCaseError, any};
use proptest::strategy::Strategy as _;
use proptest::test_runner::TestRunner;

pub(crate) use alloc::borrow::ToOwned;
pub(crate) use alloc::string::String;
pub(crate) use alloc::vec::Vec;
pub(crate) use alloc::{format, vec};

const SEEDS: u32 = 1_200;
const ROUNDS: usize = 170;

/// Runs `check` with random seeds, and reports the first that fails. `PROPTEST_CASES` sets their number.
pub(crate) fn for_seeds(check: impl Fn(u64) -> Result<(), String>) {
    let mut config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.cases = SEEDS;
    }
    let run = |seed| check(seed).map_err(TestCaseError::fail);
    if let Err(failure) = TestRunner::new(config).run(&any::<u64>().no_shrink(), run) {
        panic!("{failure}");
    }
}

/// Advances a model until it reports a violation, or for all rounds.
pub(crate) fn rounds<M>(mut model: M, advance: impl Fn(&mut M) -> Result<(), String>) -> Result<(), String> {
    (0..ROUNDS).try_for_each(|_| advance(&mut model))
}

/// A SplitMix64 generator.
#[derive(Clone, Debug)]
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Rng {
        Rng(seed)
    }

    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number in `low..=high`.
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.next_u64() % (high.saturating_sub(low) + 1)
    }

    /// True with a probability of `chance` in 1,000.
    pub(crate) fn permille(&mut self, chance: u32) -> bool {
        self.next_u64() % 1_000 < u64::from(chance)
    }
}
