//! The simulator's only random number generator.

/// A SplitMix64 generator.
///
/// Saved plans and scenario traces depend on its exact sequence, so it must produce the same numbers on every
/// platform and in every release.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Rng {
        Rng(seed ^ 0x5851_f42d_4c95_7f2d)
    }

    /// Returns the next 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.next_u64() % (high.saturating_sub(low) + 1)
    }

    /// Returns true with a probability of `chance` in 1,000. A chance of 0 does not advance the generator.
    pub fn permille(&mut self, chance: u32) -> bool {
        chance > 0 && self.next_u64() % 1_000 < u64::from(chance)
    }
}
