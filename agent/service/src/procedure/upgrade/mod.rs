//! A member's work in the stages of a major upgrade. The node installs the new data directory.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `stages` | the work of each stage, and the removal of what it leaves |
//! | `check` | the checks while the cluster serves, and what the operator is told |
//! | `transfer` | a standby's end of `POST /upgrade-bundle` |
//! | `old_directories` | what the operator may delete afterwards |

mod check;
pub mod old_directories;
mod stages;
mod transfer;

pub(super) use stages::{Findings, discard_leftovers, inspect, work};
