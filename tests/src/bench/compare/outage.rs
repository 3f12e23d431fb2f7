//! One run of a fault: measures the write outage, and splits it into phases.

use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::probe::{self, Commit, Probe};
use super::results::{Sample, named};
use super::row::{OUTAGE_PHASES, Row};
use super::stage::Stage;
use super::timeline::{Timeline, split};
use crate::bench::load::pgbench;
use crate::bench::system::System;
use crate::bench::watch::{Change, Watch};
use crate::cluster::Cluster;
use crate::lab::shell::Job;
use crate::network::{Host, Rule};
use crate::system::processes::{Signal, Target};
use crate::system::time::Timestamp;

/// The longest outage that is waited for.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// The time for which the clients keep writing after the outage.
pub(crate) const AFTERMATH: Duration = Duration::from_millis(1500);

pub(crate) const PGBENCH: &str = "-c 8 -j 2 -T 3600";

/// Injects the row's fault into a healthy cluster. The caller repairs the network.
pub(super) fn measure(stage: &Stage, row: Row) -> Result<Sample> {
    let cluster = stage.cluster;
    let (old, mut load) =
        stage.prepare(|primary| row.is_loaded().then(|| pgbench(cluster, primary, PGBENCH)).transpose())?;
    let observers = Observers::start(stage, old)?;
    stage.wait_randomly();
    ensure!(
        load.as_mut().is_none_or(Job::is_running),
        "pgbench ended: {}",
        load.map(|job| job.text()).unwrap_or_default()
    );
    let result = observers.measure(stage, row, |new| {
        // pgbench cannot reconnect, so a new one continues its work.
        let resumed_load = row.is_loaded().then(|| pgbench(cluster, new, PGBENCH)).transpose()?;
        drop(load);
        sleep(AFTERMATH);
        Ok(resumed_load)
    });
    result.map(|(sample, _)| sample)
}

/// The clients that time an outage of the primary `old`.
pub(super) struct Observers {
    old: Host,
    probe: Probe,
    leader_key: Option<Watch>,
}

impl Observers {
    pub(super) fn start(stage: &Stage, old: Host) -> Result<Observers> {
        let cluster = stage.cluster;
        let watch = || Watch::start(cluster.etcd(), old.others()[0], "/service/lab/leader");
        let leader_key = (stage.system == System::Patroni).then(watch).transpose()?;
        let probe = Probe::start(cluster)?;
        Ok(Observers { old, probe, leader_key })
    }

    /// Injects the row's fault. Once a host accepts writes, calls `aftermath` with it, while the probe keeps writing.
    pub(super) fn measure<T>(
        self,
        stage: &Stage,
        row: Row,
        aftermath: impl FnOnce(Host) -> Result<T>,
    ) -> Result<(Sample, T)> {
        let (Observers { old, probe, leader_key }, cluster) = (self, stage.cluster);
        let (fault, mut request) = inject(cluster, row, old)?;
        let may_stay = matches!(row, Row::CrashPgbench | Row::CrashRestart | Row::CrashProduction);
        let is_resumed = |commit: &Commit| commit.connected > fault && (may_stay || commit.host != old);
        let started = Instant::now();
        let new = loop {
            if let Some(commit) = probe.latest().filter(is_resumed) {
                break commit.host;
            }
            if let Some(request) = request.take_if(|request| request.is_finished()) {
                request.join().ok().context("the switchover request panicked")??;
            }
            ensure!(
                started.elapsed() < TIMEOUT,
                "no write succeeded within {TIMEOUT:?} of the fault on {old}"
            );
            sleep(Duration::from_millis(10));
        };
        let outcome = aftermath(new)?;
        let (stopped, commits) = (Timestamp::now(), probe.finish()?);
        let changes = leader_key.map(Watch::finish).transpose()?.unwrap_or_default();
        if let Some(request) = request {
            request.join().ok().context("the switchover request panicked")??;
        }
        let (before, after) =
            commits.split_at(commits.iter().position(is_resumed).context("no write resumed")?);
        let (start, end) = (before.last().context("no write succeeded before the fault")?.at, after[0].at);
        let marks = marks(stage, (old, after[0].host), &changes, fault, end)?;
        let mut details = named(&OUTAGE_PHASES, split(start, &marks, end));
        let times: Vec<Timestamp> = after.iter().map(|commit| commit.at).chain([stopped]).collect();
        let longest_pause = times.windows(2).map(|pair| pair[1].since(pair[0])).fold(0.0, f64::max);
        details.insert("longest later pause".into(), longest_pause);
        let sample = Sample {
            value: end.since(start),
            details,
            acknowledged: commits.len() as u64,
            lost: probe::count_lost(cluster, commits[commits.len() - 1].host, &commits)?,
            note: format!("{old} to {new}, fault at {}", super::timeline::clock(fault)),
        };
        Ok((sample, outcome))
    }
}

/// Returns the time of the fault, and the thread that waits for the response to a switchover request.
pub(super) fn inject(
    cluster: &Cluster,
    row: Row,
    primary: Host,
) -> Result<(Timestamp, Option<JoinHandle<Result<()>>>)> {
    match row {
        Row::NetsplitIdle | Row::NetsplitPgbench => {
            Ok((cluster.lab().set_rules(Rule::isolate(primary))?, None))
        }
        Row::HostLossProduction => {
            let fault = cluster.lab().set_rules(Rule::isolate(primary))?;
            // The exit of a lost host's backends must not take the CPU from the other hosts. Patroni has no guard to stop.
            for target in Target::ALL {
                let _ = cluster.lab().signal(primary, &[target], Signal::Stop);
            }
            Ok((fault, None))
        }
        Row::SwitchoverIdle
        | Row::SwitchoverPgbench
        | Row::SwitchoverProduction
        | Row::SwitchoverWritesProduction => {
            let (now, body) =
                (Timestamp::now(), json!({ "leader": primary, "candidate": primary.others()[0] }));
            let node = cluster.node(primary).clone();
            let request = std::thread::spawn(move || {
                let response = node.call("/switchover", Some(&body), TIMEOUT)?;
                // Patroni stops waiting after 20 s, while the switchover continues.
                ensure!(
                    response.code == 200 || response.text.contains("status unknown"),
                    "the switchover failed: {}",
                    response.text
                );
                Ok(())
            });
            Ok((now, Some(request)))
        }
        _ => Ok((cluster.lab().signal(primary, &[Target::Postmaster], Signal::Kill)?, None)),
    }
}

/// The ends of detection, election and promotion.
fn marks(
    stage: &Stage,
    (old, new): (Host, Host),
    leader_key: &[Change],
    fault: Timestamp,
    end: Timestamp,
) -> Result<[Timestamp; 3]> {
    // The postmaster can log that it is ready just after a backend has acknowledged the first write.
    let log = Timeline::read(stage.cluster, new, fault, end.plus(AFTERMATH));
    let promoted = log.messages("database system is ready to accept connections").next_back();
    let changed = |value: Option<String>| {
        leader_key.iter().find(|it| it.value == value && it.at > fault).map(|it| it.at)
    };
    let (detected, elected) = match stage.system {
        _ if old == new => {
            let restarted = log.messages("starting PostgreSQL").next();
            (restarted, restarted)
        }
        System::Primacy => (
            log.events(&["holder_is_silent", "lapsed", "saw_release", "stands"]).next(),
            log.events(&["took"]).next_back(),
        ),
        System::Patroni => (changed(None), changed(Some(new.to_string()))),
    };
    let found = |mark: Option<Timestamp>, phase| {
        mark.with_context(|| format!("found no end of the {phase} on {new}"))
    };
    Ok([found(detected, "detection")?, found(elected, "election")?, found(promoted, "promotion")?])
}
