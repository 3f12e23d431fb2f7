//! One run of a fault at production size: filled buffers, a pool of sessions, and standbys that have cached only what their agents load.

use std::fs::{self, File};
use std::path::Path;
use std::sync::mpsc;
use std::thread::sleep;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rustix::fs::{Advice, fadvise};
use serde_json::json;
use tokio::sync::oneshot;

use super::outage::{self, Observers};
use super::results::{Sample, median};
use super::row::{FORMER_RATE, RAMP, RAMP_UNFINISHED, Row};
use super::stage::Stage;
use crate::bench::load::{ROLE, connect, pgbench, quorum_primary, wait_caught_up};
use crate::bench::system::System;
use crate::client::in_namespace;
use crate::cluster::size::TOUCHED_PAGES;
use crate::cluster::{Cluster, Node};
use crate::lab::shell::{Job, poll, poll_until};
use crate::network::Host;
use crate::system::processes::{Signal, children_of, send};

/// The share of the former throughput at which a run ends.
const RECOVERED: f64 = 0.8;

/// Seconds after the outage at which a run ends without having reached that share.
const RAMP_LIMIT: u64 = 90;

const READ_MOSTLY: &str = "-M prepared -b select-only@99 -b simple-update@1";

/// Changes ten pages from all over the accounts, so that each transaction dirties buffers and writes full pages to the WAL.
const HEAVY_WRITES: &str = "UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = ANY (ARRAY(\
    SELECT (random() * (SELECT max(aid) FROM pgbench_accounts))::int FROM generate_series(1, 10)))";

/// The number of sessions that read their pages at the same time.
const OPENERS: u32 = 4;

/// The cached share of the data from which a standby is warm. The kernel may reclaim single pages at any time.
const WARM: f64 = 0.97;

/// The options that only this size has.
pub(super) struct Production {
    /// The number of pooled sessions.
    pub sessions: u32,
}

/// A primary under load, just before the fault.
struct Prepared {
    old: Host,
    _pool: Pool,
    observers: Observers,
    load: Job,
    /// Transactions a second.
    former: f64,
}

/// Creates pgbench's tables, and restarts the standbys, whose buffers have all the data after replaying it.
pub(crate) fn create_tables(cluster: &Cluster, scale: u32) -> Result<()> {
    let primary = wait_caught_up(cluster)?;
    cluster.node(primary).query("CREATE EXTENSION pg_prewarm")?;
    // COPY writes less WAL than generating the rows in the server. On the primary's host, it bypasses the lab's switch.
    let target = format!("host={} user={ROLE} dbname=postgres sslmode=disable", primary.address());
    let job = cluster.node(primary).spawn(&["pgbench", "-iq", "-s", &scale.to_string(), &target])?;
    job.wait(3_600)?.checked().context("pgbench -i")?;
    cluster.node(primary).query("CHECKPOINT")?;
    for standby in wait_caught_up(cluster)?.others() {
        cluster.node(standby).query("CHECKPOINT")?;
        let response = cluster.node(standby).call("/restart", Some(&json!({})), outage::TIMEOUT)?;
        ensure!(response.code == 200, "{standby} did not restart: {}", response.text);
    }
    Ok(())
}

/// Writes checkpoints, and loads the accounts into the primary's buffers.
pub(crate) fn fill_buffers(stage: &Stage, primary: Host) -> Result<()> {
    stage.reset(primary)?;
    let load = "SELECT pg_prewarm('pgbench_accounts'), pg_prewarm('pgbench_accounts_pkey')";
    stage.cluster.node(primary).query(load).map(drop)
}

impl Production {
    /// Measures the outage, and the time until the throughput is back. The caller repairs the network.
    pub(super) fn measure(&self, stage: &Stage, row: Row) -> Result<Sample> {
        let cluster = stage.cluster;
        let Prepared { old, _pool, observers, load, former } =
            stage.until_undisturbed(|primary| self.prepare(stage, row, primary))?;
        let result = observers.measure(stage, row, |new| {
            if new != old {
                stage.groups.set_aside(old)?;
            }
            let resumed = start_load(cluster, new, row)?;
            drop(load);
            wait_for_throughput(resumed, former)
        });
        stage.groups.reset(cluster)?;
        if row == Row::HostLossProduction {
            reboot(cluster, old)?;
        }
        let (mut sample, (ramp, later)) = result?;
        let figures = [(RAMP, ramp.unwrap_or(RAMP_LIMIT as f64)), (FORMER_RATE, former)];
        sample.details.extend(figures.map(|(name, value)| (name.to_owned(), value)));
        sample.details.extend(ramp.is_none().then(|| (RAMP_UNFINISHED.to_owned(), 1.0)));
        sample.note += &format!("; transactions a second afterwards: {later:.0?}");
        Ok(sample)
    }

    fn prepare(&self, stage: &Stage, row: Row, old: Host) -> Result<Prepared> {
        let (cluster, healthy) = (stage.cluster, Instant::now());
        fill_buffers(stage, old)?;
        let filled = healthy.elapsed();
        let pool = Pool::open(stage, old, self.sessions)?;
        for _ in 0..self.sessions {
            pool.opened.recv_timeout(outage::TIMEOUT).context("wait for a pooled session")??;
        }
        let opened = healthy.elapsed();
        for standby in old.others() {
            drop_page_cache(&cluster.node(standby).data().join("base"))?;
        }
        if stage.system == System::Primacy {
            warm_standbys(cluster, old)?;
        }
        eprintln!(
            "  buffers filled after {filled:.0?}, sessions open after {opened:.0?}, ready after {:.0?}",
            healthy.elapsed()
        );
        cluster.etcd().place_leader(old, stage.faults_etcd_leader)?;
        let due = (healthy + stage.system.settling_time()).max(Instant::now() + stage.warm_up);
        let sleep_until = |time: Instant| sleep(time.saturating_duration_since(Instant::now()));
        // The load runs for the same time in each run, because it determines the WAL to recover.
        sleep_until(due - stage.warm_up);
        let (observers, mut load) = (Observers::start(stage, old)?, start_load(cluster, old, row)?);
        // The check takes longer with TLS, which must not lengthen the load.
        sleep_until(due - stage.warm_up / 4);
        ensure!(quorum_primary(cluster)? == old, "{old} is no longer the primary");
        sleep_until(due);
        stage.wait_randomly();
        ensure!(load.is_running(), "pgbench ended: {}", load.text());
        let former = median(rates(&load.text()).map(|(_, rate)| rate)).filter(|rate| *rate > 0.0);
        let former = former.context("pgbench reported no throughput before the fault; raise --warm-up")?;
        Ok(Prepared { old, _pool: pool, observers, load, former })
    }
}

/// Has the standbys load at full speed what their routine rounds would load within minutes. Without warming, nothing happens.
pub(super) fn warm_standbys(cluster: &Cluster, primary: Host) -> Result<()> {
    for standby in primary.others().into_iter().map(|host| cluster.node(host)) {
        poll_until("the standby is warm", outage::TIMEOUT.as_secs(), || {
            let response = standby.call("/warming", Some(&json!({})), outage::TIMEOUT)?;
            ensure!(response.code == 204, "POST /warming returned {}: {}", response.code, response.text);
            let is_enabled = standby.get("/metrics")?.text.contains("primacy_warming_");
            Ok(!is_enabled || cached_share(standby)? >= WARM)
        })?;
    }
    Ok(())
}

/// The share of the large relations that is in the page cache.
fn cached_share(node: &Node) -> Result<f64> {
    let list = "-type f -size +100M -exec fincore --bytes --noheadings --output RES,SIZE {} +";
    let sizes = node.sh(&format!("find {}/base {list}", node.data().display()))?;
    let sizes: Vec<f64> = sizes.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
    let sum = |column: usize| sizes.iter().skip(column).step_by(2).sum::<f64>();
    Ok(if sizes.is_empty() { 1.0 } else { sum(0) / sum(1) })
}

/// Idle sessions whose page tables cover the buffers. Dropping the pool closes them.
struct Pool {
    /// Receives one result for each session.
    opened: mpsc::Receiver<Result<(), tokio_postgres::Error>>,
    _close: oneshot::Sender<()>,
}

impl Pool {
    fn open(stage: &Stage, primary: Host, sessions: u32) -> Result<Pool> {
        let rows = u64::from(stage.scale) * 100_000;
        let touch = format!(
            "SET jit = off; SELECT max((SELECT bid FROM pgbench_accounts WHERE aid = key)) FROM generate_series(1, {rows}, {}) key",
            rows / u64::from(TOUCHED_PAGES)
        );
        let ((report, opened), (close, closed)) = (mpsc::channel(), oneshot::channel());
        let open_some = async move |first: u32| {
            let mut clients = Vec::new();
            for _ in (first..sessions).step_by(OPENERS as usize) {
                let client = async {
                    let client = connect(primary, ROLE).await?;
                    client.batch_execute(&touch).await.map(|()| client)
                };
                let _ = report.send(client.await.map(|client| clients.push(client)));
            }
            std::future::pending::<()>().await;
        };
        in_namespace(stage.cluster.etcd().namespace.clone(), move || async move {
            for first in 0..OPENERS {
                let open_some = open_some.clone();
                tokio::spawn(async move { open_some(first).await });
            }
            let _ = closed.await;
        })?;
        Ok(Pool { opened, _close: close })
    }
}

/// Restarts a frozen host. Its backends exit a few at a time, because all at once would starve the other hosts' agents.
fn reboot(cluster: &Cluster, host: Host) -> Result<()> {
    let backends = cluster.node(host).processes()?.postmaster.map(children_of).unwrap_or_default();
    for batch in backends.chunks(4) {
        batch.iter().for_each(|pid| drop(send(*pid, Signal::Kill)));
        let has_exited = |pid: &i32| fs::read_link(format!("/proc/{pid}/cwd")).is_err();
        poll_until("the backends exit", outage::TIMEOUT.as_secs(), || Ok(batch.iter().all(has_exited)))?;
    }
    cluster.lab().power(host, false)?;
    cluster.lab().set_rules(Vec::new())?;
    cluster.lab().power(host, true)
}

fn drop_page_cache(directory: &Path) -> Result<()> {
    for entry in fs::read_dir(directory).with_context(|| format!("list {}", directory.display()))? {
        let path = entry?.path();
        if path.is_dir() {
            drop_page_cache(&path)?;
        } else if let Ok(file) = File::open(&path) {
            // The kernel keeps dirty pages. Syncing each of the small catalog files would take long, and change little.
            if file.metadata()?.len() > 1 << 20 {
                file.sync_data()?;
            }
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}

/// Starts the row's pgbench, which reports each second.
pub(crate) fn start_load(cluster: &Cluster, host: Host, row: Row) -> Result<Job> {
    let scripts = match row {
        Row::CrashProduction => "-b tpcb-like",
        Row::SwitchoverWritesProduction => {
            fs::write(cluster.client().home().join("heavy-writes.sql"), HEAVY_WRITES)?;
            "-M prepared -f heavy-writes.sql"
        }
        _ => READ_MOSTLY,
    };
    pgbench(cluster, host, &format!("{} -P 1 {scripts}", outage::PGBENCH))
}

/// Returns the result of [`ramp`], and the throughput of each second.
fn wait_for_throughput(mut load: Job, former: f64) -> Result<(Option<f64>, Vec<f64>)> {
    let started = Instant::now();
    poll("the former throughput", 2 * RAMP_LIMIT, || {
        ensure!(load.is_running(), "pgbench ended after the outage: {}", load.text());
        let output = load.text();
        let ramp = ramp(&output, former);
        let has_ended = ramp.is_some() || started.elapsed().as_secs() >= RAMP_LIMIT;
        Ok(has_ended.then(|| (ramp, rates(&output).map(|(_, rate)| rate).collect())))
    })
}

/// Seconds from pgbench's start to the beginning of the first second with enough throughput.
fn ramp(output: &str, former: f64) -> Option<f64> {
    rates(output).find(|(_, rate)| *rate >= RECOVERED * former).map(|(end, _)| (end - 1.0).max(0.0))
}

/// The end in seconds and the transactions a second of each interval in pgbench's progress report.
pub(super) fn rates(output: &str) -> impl Iterator<Item = (f64, f64)> {
    output.lines().filter_map(|line| {
        let (end, rest) = line.strip_prefix("progress: ")?.split_once(" s, ")?;
        Some((end.parse().ok()?, rest.split_once(" tps")?.0.parse().ok()?))
    })
}

#[cfg(test)]
mod tests {
    use super::ramp;

    #[test]
    fn the_ramp_includes_seconds_that_pgbench_did_not_report() {
        let output = "pgbench (15.8)\nprogress: 1.0 s, 79.9 tps, lat 1 ms\nprogress: 4.0 s, 80.0 tps, lat 1 ms\nprogress: 5.0 s, 900";
        assert_eq!([50.0, 100.0, 200.0].map(|former| ramp(output, former)), [Some(0.0), Some(3.0), None]);
    }
}
