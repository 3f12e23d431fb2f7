//! Patroni compatibility checks, on clusters with Patroni-style configuration.

mod benchmark;
pub(crate) mod ctl;
pub(crate) mod install;
mod migration;
mod operations;
mod responses;
pub(crate) mod sample;

pub use benchmark::measure;
pub use migration::migrate_and_revert;
pub use operations::run_samples;
