//! The plan of a run: its parameters and its list of faults, generated from a seed.

mod bursts;
mod definition;
mod fault;
mod generate;
mod members;
mod names;
mod routine;
mod sites;
mod standby_cluster;
mod wide;

pub use crate::world::event::name;
pub use bursts::{BURST_SEEDS, CHANGE_SEEDS, DOCUMENT_SEEDS, burst_seed, change_seed, document_seed};
pub use definition::{Plan, PlanSettings};
pub use fault::{FaultKind, HOSTS, PlannedFault, all_faults, links};
pub use generate::{from_seed, tree};

pub(crate) use fault::faults_among;
pub(crate) use generate::for_members;
pub(crate) use members::Members;
pub(crate) use routine::host_legend;
pub use routine::{DEFAULT_SEEDS, DEFAULT_SITE_SEEDS, default_seed};
pub(crate) use sites::layout;
pub use sites::{SITE_SEEDS, site_seed};
pub use standby_cluster::{STANDBY_SEEDS, standby_seed};
pub use wide::{BIASED_SEEDS, WIDE_SEEDS, biased_seed, wide_seed};
