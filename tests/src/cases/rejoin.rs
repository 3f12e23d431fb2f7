//! Cases for rewinds, clones and replication slots.

use super::harness::Case;

pub const CASES: &[Case] = &[];
