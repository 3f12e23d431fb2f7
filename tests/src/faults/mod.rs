//! Fault injection: the catalogue of named faults, scenario files, and the code that runs and reports them.

mod catalogue;
mod context;
pub(crate) mod disturbance;
mod etcd;
pub mod injector;
pub mod kind;
pub mod prediction;
pub mod report;
mod run;
pub mod scenario;
mod slow_fsync;

pub use catalogue::{ALL, Fault, find, select};
pub use run::{Outcome, RECOVERY_TIMEOUT, prepare, rebuild, run};
pub(crate) use run::{SETTLE_TIME, wait_healthy_within};
