//! Programs written against released versions of the library crates must keep compiling.
//!
//! Compiling this file is the test. Each line of a fixture uses one exported item as a released commit declared it: a
//! path, a field, a struct literal, an enum variant, an exhaustive match, a call with its argument and result types,
//! or a trait implementation. Types from crates that this package does not depend on are left to inference.
//!
//! If a line stops compiling, restore the item, usually as an alias in its crate's `compat.rs`. Do not edit the line.
//! cargo-semver-checks cannot do this job, because it does not compare types.

#![allow(deprecated, unused, drop_bounds, refining_impl_trait, clippy::all)]

/// Stands for a value of any type in code that is compiled but never run.
const fn any<T>() -> T {
    panic!("the API fixtures are never executed")
}

#[rustfmt::skip]
#[path = "../fixtures/released_api/core.rs"]
mod core_api;

#[rustfmt::skip]
#[path = "../fixtures/released_api/driver.rs"]
mod driver_api;

#[rustfmt::skip]
#[path = "../fixtures/released_api/etcd.rs"]
mod etcd_api;

#[rustfmt::skip]
#[path = "../fixtures/released_api/guard.rs"]
mod guard_api;

#[rustfmt::skip]
#[path = "../fixtures/released_api/postgres.rs"]
mod postgres_api;

#[rustfmt::skip]
#[path = "../fixtures/released_api/scenarios.rs"]
mod scenarios_api;

#[rustfmt::skip]
#[path = "../fixtures/released_api/sim.rs"]
mod sim_api;

#[rustfmt::skip]
#[path = "../fixtures/released_api/tls.rs"]
mod tls_api;
