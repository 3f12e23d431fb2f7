//! One run of a fault at production size: filled buffers, a pool of sessions, and standbys with a cold page cache.

use std::fs::{self, File};
use std::path::Path;
use std::sync::mpsc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::fs::{Advice, fadvise};
use serde_json::json;
use tokio::sync::oneshot;

use super::outage::{self, Observers};
use super::results::{Sample, median};
use super::row::{FORMER_RATE, RAMP, RAMP_UNFINISHED, Row, SETTLING};
use super::stage::Stage;
use crate::bench::load::{ROLE, connect, pgbench, quorum_primary, wait_caught_up};
use crate::client::in_namespace;
use crate::cluster::Cluster;
use crate::cluster::size::TOUCHED_PAGES;
use crate::lab::shell::{Job, poll, poll_until};
use crate::network::Host;
use crate::system::processes::{Signal, children_of, send};

/// The share of the former throughput at which a run ends.
const RECOVERED: f64 = 0.8;

/// Seconds after the outage at which a run ends without having reached that share.
const RAMP_LIMIT: u64 = 90;

const READ_MOSTLY: &str = "-M prepared -b select-only@99 -b simple-update@1";

/// The number of sessions that read their pages at the same time.
const OPENERS: u32 = 4;

/// The options that only this size has.
pub struct Production {
    /// The number of pooled sessions.
    pub sessions: u32,
    /// The time from dropping the standbys' page cache to the fault.
    pub settle: Duration,
}

/// A primary under load, just before the fault.
struct Prepared {
    old: Host,
    _pool: Pool,
    observers: Observers,
    load: Job,
    /// Transactions a second.
    former: f64,
    /// The time since the standbys' page cache was dropped.
    settling: Duration,
}

/// Creates pgbench's tables, and restarts the standbys, whose buffers have all the data after replaying it.
pub fn create_tables(cluster: &Cluster, scale: u32) -> Result<()> {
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

impl Production {
    /// Measures the outage, and the time until the throughput is back. The caller repairs the network.
    pub fn measure(&self, stage: &Stage, row: Row) -> Result<Sample> {
        let cluster = stage.cluster;
        let Prepared { old, _pool, observers, load, former, settling } =
            stage.until_undisturbed(|primary| self.prepare(stage, row, primary))?;
        let result = observers.measure(stage, row, |new| {
            let resumed = start_load(cluster, new, row)?;
            drop(load);
            wait_for_throughput(resumed, former)
        });
        if row == Row::HostLossProduction {
            reboot(cluster, old)?;
        }
        let (mut sample, (ramp, later)) = result?;
        let figures = [
            (RAMP, ramp.unwrap_or(RAMP_LIMIT as f64)),
            (FORMER_RATE, former),
            (SETTLING, settling.as_secs_f64()),
        ];
        sample.details.extend(figures.map(|(name, value)| (name.to_owned(), value)));
        sample.details.extend(ramp.is_none().then(|| (RAMP_UNFINISHED.to_owned(), 1.0)));
        sample.note += &format!("; transactions a second afterwards: {later:.0?}");
        Ok(sample)
    }

    fn prepare(&self, stage: &Stage, row: Row, old: Host) -> Result<Prepared> {
        let (cluster, healthy) = (stage.cluster, Instant::now());
        stage.reset(old)?;
        cluster
            .node(old)
            .query("SELECT pg_prewarm('pgbench_accounts'), pg_prewarm('pgbench_accounts_pkey')")?;
        let filled = healthy.elapsed();
        let pool = Pool::open(stage, old, self.sessions)?;
        let dropped = self.drop_caches_while_opening(stage, old, &pool)?;
        eprintln!("  buffers filled after {filled:.0?}, sessions open after {:.0?}", healthy.elapsed());
        cluster.etcd().place_leader(old, stage.faults_etcd_leader)?;
        let due = (dropped + self.settle)
            .max(healthy + stage.system.settling_time())
            .max(Instant::now() + stage.warm_up);
        let sleep_until = |time: Instant| sleep(time.saturating_duration_since(Instant::now()));
        // The load runs for the same time in each run, because it determines the WAL to recover.
        sleep_until(due - stage.warm_up);
        let (observers, mut load) = (Observers::start(stage, old)?, start_load(cluster, old, row)?);
        // The check takes longer with TLS, which must not lengthen the settling time.
        sleep_until(due - stage.warm_up / 4);
        ensure!(quorum_primary(cluster)? == old, "{old} is no longer the primary");
        sleep_until(due);
        let settling = dropped.elapsed();
        stage.wait_randomly();
        ensure!(load.is_running(), "pgbench ended: {}", load.text());
        let former = median(rates(&load.text()).map(|(_, rate)| rate)).filter(|rate| *rate > 0.0);
        let former = former.context("pgbench reported no throughput before the fault; raise --warm-up")?;
        Ok(Prepared { old, _pool: pool, observers, load, former, settling })
    }

    /// Waits for the sessions. To save time, the caches are dropped as soon as the remaining sessions would open within the
    /// settling time even at half their speed. Returns the time of the drop.
    fn drop_caches_while_opening(&self, stage: &Stage, primary: Host, pool: &Pool) -> Result<Instant> {
        let drop_caches = || {
            for standby in primary.others() {
                drop_page_cache(&stage.cluster.node(standby).data().join("base"))?;
            }
            anyhow::Ok(Instant::now())
        };
        let (started, mut dropped) = (Instant::now(), None);
        for open in 1..=self.sessions {
            pool.opened.recv_timeout(outage::TIMEOUT).context("wait for a pooled session")??;
            let remaining = started.elapsed() / open * (self.sessions - open);
            if dropped.is_none() && 2 * remaining + stage.warm_up <= self.settle {
                dropped = Some(drop_caches()?);
            }
        }
        dropped.map_or_else(drop_caches, Ok)
    }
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

fn start_load(cluster: &Cluster, host: Host, row: Row) -> Result<Job> {
    let scripts = if row == Row::CrashProduction { "-b tpcb-like" } else { READ_MOSTLY };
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
fn rates(output: &str) -> impl Iterator<Item = (f64, f64)> {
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
