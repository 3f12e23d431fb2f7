//! Measures the longest pause of commits while a former primary rejoins after a netsplit.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::outage::{self, AFTERMATH, PGBENCH};
use super::probe::{Commit, Probe};
use super::results::{Sample, named};
use super::row::Row;
use super::stage::Stage;
use super::timeline::clock;
use crate::bench::load::{RECOVERY_TIMEOUT, pgbench, quorum_primary};
use crate::lab::shell::retry;
use crate::system::paths;
use crate::system::time::Timestamp;

const SYNC_INTERVAL: Duration = Duration::from_millis(20);

/// The figures of a sample besides its value.
pub(crate) const DETAILS: [&str; 3] = [
    "longest unrelated sync in that pause",
    "seconds until the member is back",
    "longest pause in as much time afterwards",
];

/// Takes one sample. pgbench runs all the time.
pub(super) fn measure(stage: &Stage) -> Result<Sample> {
    let cluster = stage.cluster;
    let (old, first_load) = stage.prepare(|primary| pgbench(cluster, primary, PGBENCH).map(Some))?;
    let observers = outage::Observers::start(stage, old)?;
    stage.wait_randomly();
    let (outage, mut load) = observers.measure(stage, Row::NetsplitPgbench, |new| {
        drop(first_load);
        let load = pgbench(cluster, new, PGBENCH)?;
        sleep(AFTERMATH);
        Ok(load)
    })?;
    sleep(stage.warm_up);

    let probe = Probe::start(cluster)?;
    let disk = DiskWatch::start(&paths::lab_dir(&cluster.lab().name))?;
    let repaired = cluster.lab().set_rules(Vec::new())?;
    retry("the return of the former primary", RECOVERY_TIMEOUT, || quorum_primary(cluster))?;
    sleep(AFTERMATH);
    let returned = Timestamp::now();
    let length = returned.since(repaired);
    sleep(Duration::from_secs_f64(length));
    let commits = probe.finish()?;
    let syncs = disk.finish()?;
    ensure!(load.is_running(), "pgbench ended: {}", load.text());

    let split = commits.partition_point(|commit| commit.at <= returned);
    let during = longest_pause(&commits[..commits.len().min(split + 1)]).context("no write succeeded")?;
    let afterwards = longest_pause(&commits[split..]).context("no write succeeded after the return")?;
    let overlapping = syncs.iter().filter(|sync| sync.overlaps(&during));
    let longest_sync = overlapping.map(|sync| sync.seconds).fold(0.0, f64::max);
    Ok(Sample {
        value: during.seconds,
        details: named(&DETAILS, vec![longest_sync, length, afterwards.seconds]),
        note: format!("{old} returns at {}, pause from {}", clock(repaired), clock(during.start)),
        ..outage
    })
}

/// The time between two commits, or that of one sync.
struct Pause {
    start: Timestamp,
    seconds: f64,
}

impl Pause {
    fn overlaps(&self, other: &Pause) -> bool {
        let offset = other.start.since(self.start);
        offset < self.seconds && -offset < other.seconds
    }
}

/// Keeps syncing a file of its own on the hosts' disk. If that stalls together with the commits, the disk is their cause.
struct DiskWatch {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<io::Result<Vec<Pause>>>,
}

impl DiskWatch {
    fn start(directory: &Path) -> Result<DiskWatch> {
        let file = File::create(directory.join("disk-watch"))?;
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let mut syncs = Vec::new();
            while stopped.recv_timeout(SYNC_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let start = Timestamp::now();
                file.write_all_at(&start.0.to_le_bytes(), 0)?;
                file.sync_data()?;
                syncs.push(Pause { start, seconds: Timestamp::now().since(start) });
            }
            Ok(syncs)
        });
        Ok(DiskWatch { stop, thread })
    }

    fn finish(self) -> Result<Vec<Pause>> {
        drop(self.stop);
        Ok(self.thread.join().ok().context("the watch of the disk panicked")??)
    }
}

fn longest_pause(commits: &[Commit]) -> Option<Pause> {
    let pauses =
        commits.windows(2).map(|pair| Pause { start: pair[0].at, seconds: pair[1].at.since(pair[0].at) });
    pauses.max_by(|a, b| a.seconds.total_cmp(&b.seconds))
}
