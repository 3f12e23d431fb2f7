//! Cases for configuration, access rules and roles.

use super::harness::Case;

pub const CASES: &[Case] = &[];
