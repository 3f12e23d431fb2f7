//! `cargo lab bench`: the benchmarks behind the published figures.
//!
//! | Module | Purpose |
//! |---|---|
//! | `compare` | Primacy and Patroni under the same faults |
//! | `disturbance` | Both systems during disturbances that end by themselves |
//! | `fleet` | One etcd under the traffic of many clusters |
//! | `overload` | Checks that overload causes no role change |
//! | `proxy` | `primacy proxy` and HAProxy under the same load |
//! | `system`, `load`, `watch` | The start of either system, pgbench, and a watch on etcd |

mod compare;
mod disturbance;
mod fleet;
mod load;
mod overload;
mod proxy;
mod system;
mod watch;

use anyhow::Result;

use crate::lab::Options;

/// The command-line arguments of `cargo lab bench`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Arguments {
    #[command(subcommand)]
    benchmark: Option<Benchmark>,
    #[command(flatten)]
    comparison: compare::Arguments,
}

#[derive(Debug, clap::Subcommand)]
enum Benchmark {
    /// Measures the outages of psycopg, pgJDBC and node-postgres with their pools, beside Patroni with HAProxy.
    Clients(compare::clients::Arguments),
    /// Cuts all links or pauses hosts for some seconds, and shows what clients notice, beside Patroni with HAProxy.
    Disturbance(disturbance::Arguments),
    /// Drives one three-member etcd with the traffic of many clusters.
    Fleet(fleet::Arguments),
    /// Overloads a cluster with clients, reconnect storms and bulk loads, and fails if a role changes.
    Overload(overload::Arguments),
    /// Compares the throughput, CPU time and memory of `primacy proxy` with HAProxy's.
    Proxy(proxy::Arguments),
}

/// Runs the selected benchmark, and returns whether its checks passed.
pub fn run(arguments: &Arguments, options: &Options) -> Result<bool> {
    match &arguments.benchmark {
        None => compare::run(&arguments.comparison, options),
        Some(Benchmark::Clients(arguments)) => compare::clients::run(arguments, options),
        Some(Benchmark::Disturbance(arguments)) => disturbance::run(arguments, options),
        Some(Benchmark::Fleet(arguments)) => fleet::run(arguments, options),
        Some(Benchmark::Overload(arguments)) => overload::run(arguments, options),
        Some(Benchmark::Proxy(arguments)) => proxy::run(arguments, options),
    }
}
