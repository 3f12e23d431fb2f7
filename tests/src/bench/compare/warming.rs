//! Measures what `primacy.warm_standbys` costs the primary and the agents.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::production::{fill_buffers, rates, start_load, warm_standbys};
use super::results::{Sample, named};
use super::row::Row;
use super::stage::Stage;
use crate::bench::load::wait_caught_up;
use crate::cluster::Cluster;

/// The time with warming, in which each standby has one round. Half as long without it precedes and follows.
const WINDOW: Duration = Duration::from_secs(30);

/// Loads enough new pages for the primary to list its buffers again.
const REPLACE_PAGES: &str = "CREATE UNLOGGED TABLE filler AS SELECT repeat('x', 1000) FROM generate_series(1, 14000); DROP TABLE filler";

/// The figures of a sample besides its value, which is the throughput in percent of that without warming.
pub(crate) const DETAILS: [&str; 3] =
    ["tps without warming", "seconds for the list", "peak RSS of an agent, MB"];

/// Takes one sample. Warming stays enabled afterwards.
pub(super) fn measure(stage: &Stage) -> Result<Sample> {
    let cluster = stage.cluster;
    let host = wait_caught_up(cluster)?;
    let primary = cluster.node(host);
    let enable = |is_on: bool| {
        let setting = format!("primacy.warm_standbys={is_on}");
        primary.cli(&["edit-config", "--force", "--set", &setting])?.checked()
    };
    fill_buffers(stage, host)?;
    warm_standbys(cluster, host)?;
    enable(false)?;
    primary.query(REPLACE_PAGES)?;
    let load = start_load(cluster, host, Row::Warming)?;
    let mean_rate = |since: Instant, length: Duration, skipped: usize| {
        sleep(length.saturating_sub(since.elapsed()));
        let rates: Vec<f64> = rates(&load.text()).skip(skipped).map(|(_, rate)| rate).collect();
        ensure!(!rates.is_empty(), "pgbench reported no throughput: {}", load.text());
        Ok((rates.iter().sum::<f64>() / rates.len() as f64, skipped + rates.len()))
    };
    let (_, seen) = mean_rate(Instant::now(), stage.warm_up, 0)?;
    let (before, seen) = mean_rate(Instant::now(), WINDOW / 2, seen)?;

    let enabled = Instant::now();
    enable(true)?;
    sleep(Duration::from_secs(2));
    // Routine rounds would renew the list less often than once in each window.
    let asked = Instant::now();
    let list = primary.call("/warming?fresh", None, WINDOW)?;
    ensure!(list.code == 200, "GET /warming returned {}: {}", list.code, list.text);
    let listing = asked.elapsed().as_secs_f64();
    let (with, seen) = mean_rate(enabled, WINDOW, seen)?;

    enable(false)?;
    let without = f64::midpoint(before, mean_rate(Instant::now(), WINDOW / 2, seen)?.0);
    enable(true)?;
    Ok(Sample {
        value: 100.0 * with / without,
        details: named(&DETAILS, vec![without, listing, peak_megabytes(cluster)?]),
        note: format!("primary {host}"),
        ..Sample::default()
    })
}

/// The highest resident memory that any agent has had since its start.
fn peak_megabytes(cluster: &Cluster) -> Result<f64> {
    let mut agents = cluster.lab().status()?.hosts.into_iter().filter_map(|host| host.agent);
    agents.try_fold(0.0, |most: f64, pid| {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let kilobytes =
            status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
        Ok(most.max(kilobytes.context("no VmHWM")?.parse::<f64>()? / 1024.0))
    })
}
