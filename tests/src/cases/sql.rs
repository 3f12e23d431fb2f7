//! Cases for SQL activity that must not block a role change.

use super::harness::Case;

pub const CASES: &[Case] = &[];
