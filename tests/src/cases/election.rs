//! Cases for elections and primary health.

use super::harness::Case;

pub const CASES: &[Case] = &[];
