//! `cargo lab chaos`: injects random, overlapping faults under load, reproducibly from a seed.
//!
//! | Module | Purpose |
//! |---|---|
//! | `run` | The main loop: rounds of faults, each followed by a check |
//! | [`plan`] | Generates the faults and their times from the seed |
//! | `workload`, `restore` | pgbench and WAL archiving during the run, and a restore test afterwards |
//! | `soak` | Pools, a subscriber, backups, maintenance between the rounds, and the checks of a long run |
//! | [`life`] | `cargo lab life`: random operations on a cluster, with faults and mistakes during them |
//! | `losses` | Reads the members' reports of discarded WAL |
//! | [`report`] | The result as text and JSON |
//! | [`interrupt`] | Ends the run early on Ctrl-C |

pub mod life;
mod losses;
pub mod plan;
pub mod report;
mod restore;
mod run;
mod soak;
mod workload;

pub use crate::lab::interrupt;

pub use run::{Options, run, run_with};
pub use workload::{Workload, WorkloadOptions};
