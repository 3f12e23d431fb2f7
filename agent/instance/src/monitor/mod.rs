//! Observes the local instance: probes for the core, hang detection, and background checks.

mod address;
mod checksums;
mod coverage;
mod exits;
mod health;
mod lost_sites;
mod observation;
mod probe;
mod progress;
mod remote_apply;
mod replay;
mod reserve;
mod space;
mod storage;
mod workload;

pub(crate) use probe::Monitor;
