//! Cases for fencing and etcd.

use super::harness::Case;

pub const CASES: &[Case] = &[];
