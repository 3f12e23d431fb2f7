//! Cases for WAL archiving and restores.

use super::harness::Case;

pub const CASES: &[Case] = &[];
