//! Deterministic simulation of Primacy clusters.
//!
//! [`world`] models hosts, PostgreSQL and etcd around the real core. A [`plan`] of faults is generated from a
//! seed, [`run`] executes it, and the [`invariants`] are checked after every step. The model checker uses the
//! same world.

// Some functions serve only the madsim engine.
#![cfg_attr(not(madsim), allow(dead_code))]

mod archive;
pub mod bugs;
pub mod checkout;
pub mod cluster;
mod conformance;
#[cfg(madsim)]
pub mod driver;
pub mod engine;
pub mod exhaust;
pub mod invariants;
pub mod journal;
pub mod junit;
pub mod picture;
pub mod plan;
mod policies;
pub mod predict;
mod reconfiguration;
pub mod recording;
pub mod regressions;
pub mod report;
mod retention;
pub mod rng;
pub mod run;
pub mod scenario;
pub mod schedule;
pub mod shrink;
pub mod spec;
pub mod states;
pub mod subject;
pub mod world;
