//! Generates operation identifiers and nonces deterministically.

use crate::protocol::visitor::StateVisitor;
use crate::types::{Incarnation, OpId};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct IdGenerator {
    /// The seed of all random values.
    #[cfg_attr(feature = "serde", serde(rename = "boot"))]
    incarnation: Incarnation,
    /// The number of random values generated so far.
    draws: u64,
    #[cfg_attr(feature = "serde", serde(rename = "next_op"))]
    last_op: u32,
}

impl IdGenerator {
    pub(crate) fn new(incarnation: Incarnation) -> IdGenerator {
        IdGenerator { incarnation, draws: 0, last_op: 0 }
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    pub(crate) fn next_op(&mut self) -> OpId {
        self.last_op += 1;
        OpId(self.last_op)
    }

    /// A nonzero SplitMix64 value. It is unique across agents as far as their incarnations are random.
    pub(crate) fn random(&mut self) -> u64 {
        self.draws += 1;
        let mut z = self.incarnation.0.wrapping_add(self.draws.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)).max(1)
    }

    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor) {
        visitor.boot(&mut self.incarnation);
        self.draws = 0;
    }

    /// Continues numbering after the highest identifier in use. Call this after visiting all other components.
    pub(crate) fn finish_visit(&mut self, visitor: &dyn StateVisitor) {
        self.last_op = visitor.last_op();
    }
}
