//! `cargo lab benchmark`: measures an agent's response times and memory use. The results have no pass
//! criteria.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use rustix::param::page_size;
use rustix::process::{Pid, Signal, kill_process};

use super::cluster::{self, Cluster, beginning_with, request, retry};
use super::sample::{MEMBERS, Sample};
use crate::lab::Lab;

/// The time within which a configuration change must take effect.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The interval between health checks, giving 200 per second.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Runs all measurements and returns one line per result.
///
/// # Errors
/// The cluster failed to perform a measured operation.
pub fn measure(lab: &Lab) -> Result<String> {
    Ok(cluster::with(lab, "times", Sample::Plain, times)?
        + &cluster::with(lab, "memory", Sample::Tls, memory)?)
}

fn times(cluster: &Cluster) -> Result<String> {
    cluster.edit(|file| file["bootstrap"]["dcs"]["ttl"] = 5.into())?;
    let agents = cluster.start_agents()?;
    let [leader, standby, third] = beginning_with(&cluster.wait_for_all()?);
    let mut lines = health_check_latency("when idle", leader, || {
        sleep(Duration::from_secs(10));
        Ok(())
    })?;
    let count_matches = |line: &str, args: &str| Ok(request(standby, line)?.text.matches(args).count());
    let pause = [r#"{"pause": true}"#, r#"{"pause": null}"#];
    lines +=
        &propagation_time("maintenance mode", third, pause, || count_matches("GET /patroni", r#""pause""#))?;
    let parameter =
        ["5MB", "6MB"].map(|size| format!(r#"{{"postgresql": {{"parameters": {{"work_mem": "{size}"}}}}}}"#));
    let reloads = || count_matches("GET /events?follow=false", "configuration reloaded");
    lines += &propagation_time("a PostgreSQL parameter", third, [&parameter[0], &parameter[1]], reloads)?;
    let mut reconfiguration = String::new();
    lines += &health_check_latency("during agent reconfiguration", leader, || {
        let mode = [r#"{"failsafe_mode": false}"#, r#"{"failsafe_mode": true}"#];
        reconfiguration =
            propagation_time("an agent setting", third, mode, || count_matches("GET /failsafe", "http://"))?;
        Ok(())
    })?;
    lines += &reconfiguration;
    let restart = format!("restart {leader} --force");
    lines += &health_check_latency("while PostgreSQL restarts", leader, || {
        cluster.primacy(leader, &restart).map(drop)
    })?;
    let (_, agent) =
        MEMBERS.iter().zip(&agents).find(|(member, _)| **member == leader).context("its agent")?;
    lines += &health_check_latency("on a standby during a failover", standby, || {
        kill_process(Pid::from_child(&agent.0), Signal::KILL)?;
        let is_primary =
            |member: &&str| request(member, "GET /primary").is_ok_and(|response| response.code == 200);
        retry(|| [standby, third].into_iter().find(is_primary).map(drop).context("no primary"))
    })?;
    Ok(lines)
}

/// Measures `GET /primary` on a member, with a new connection per request, while `work` runs.
fn health_check_latency(
    when: &str,
    member: &str,
    work: impl FnOnce() -> Result<()> + Send,
) -> Result<String> {
    std::thread::scope(|threads| {
        let work = threads.spawn(work);
        let (mut took, mut codes) = (Vec::new(), Vec::new());
        while took.is_empty() || !work.is_finished() {
            let started = Instant::now();
            codes.push(request(member, "GET /primary").ok().map(|response| response.code));
            took.push(started.elapsed());
            sleep(CHECK_INTERVAL.saturating_sub(started.elapsed()));
        }
        work.join().map_err(|_| anyhow!("a panic {when}"))??;
        let [refused, failed] =
            [Some(503), None].map(|code| codes.iter().filter(|one| **one == code).count());
        Ok(format!("GET /primary {when}: {}; {refused} returned 503, {failed} failed\n", spread(took)))
    })
}

/// Measures the time from an acknowledged `PATCH /config` on `via` until `shown` changes on another member.
fn propagation_time(
    description: &str,
    via: &str,
    patches: [&str; 2],
    shown: impl Fn() -> Result<usize>,
) -> Result<String> {
    let mut took = Vec::new();
    for patch in patches.iter().cycle().take(20) {
        let before = shown()?;
        let response = request(via, &format!("PATCH /config {patch}"))?;
        ensure!(response.code == 200, "{patch}: {}", response.text);
        let written = Instant::now();
        while shown()? == before {
            ensure!(written.elapsed() < TIMEOUT, "{patch} has no effect");
            sleep(Duration::from_millis(2));
        }
        took.push(written.elapsed());
        sleep(Duration::from_millis(500));
    }
    Ok(format!("{description} takes effect after: {}\n", spread(took)))
}

fn spread(mut took: Vec<Duration>) -> String {
    took.sort();
    let [median, slowest] = [took.len() / 2, took.len() - 1].map(|at| took[at].as_secs_f64() * 1e3);
    format!("median {median:.2} ms, max {slowest:.0} ms, {} samples", took.len())
}

/// Measures the resident memory of agents and guards with TLS enabled, after switchovers, a reload and a
/// restart.
fn memory(cluster: &Cluster) -> Result<String> {
    let agents = cluster.start_agents()?;
    for args in ["switchover --force", "reload", "restart --force", "switchover --force", "version batman"] {
        cluster.primacy(&cluster.wait_for_all()?, args)?;
    }
    let mut lines = String::new();
    for (member, agent) in MEMBERS.iter().zip(&agents) {
        let postmaster = fs::read_to_string(cluster.directory.join(format!("data/{member}/postmaster.pid")))?;
        let guard = parent(postmaster.lines().next().unwrap_or_default())?;
        let (agent, guard) = (resident(agent.0.id())?, resident(guard)?);
        let [agent, guard, both] = [agent.len(), guard.len(), agent.union(&guard).count()]
            .map(|pages| (pages * page_size()) as f64 / 1e6);
        lines += &format!(
            "resident memory on {member}, with TLS: agent {agent:.1} MB, guard {guard:.1} MB; together {both:.1} MB\n"
        );
    }
    Ok(lines)
}

fn parent(pid: &str) -> Result<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    Ok(status.lines().find_map(|line| line.strip_prefix("PPid:")).context("a parent")?.trim().parse()?)
}

/// The frame numbers of a process's resident pages. Agent and guard run the same executable and share pages,
/// which must be counted once.
fn resident(pid: u32) -> Result<BTreeSet<u64>> {
    // The entry format is described in proc_pid_pagemap(5).
    const PRESENT: u64 = 1 << 63;
    const NUMBER: u64 = (1 << 55) - 1;
    let (map, mut pages) = (fs::File::open(format!("/proc/{pid}/pagemap"))?, BTreeSet::new());
    for line in
        fs::read_to_string(format!("/proc/{pid}/maps"))?.lines().filter(|line| !line.ends_with("[vsyscall]"))
    {
        let mut ends = line
            .split([' ', '-'])
            .map(|address| usize::from_str_radix(address, 16).map(|at| at / page_size()));
        let (first, end) = (ends.next().context("a range")??, ends.next().context("a range")??);
        let mut entries = vec![[0; 8]; end - first];
        map.read_exact_at(entries.as_flattened_mut(), first as u64 * 8)?;
        pages.extend(
            entries
                .into_iter()
                .map(u64::from_ne_bytes)
                .filter(|entry| entry & PRESENT != 0)
                .map(|entry| entry & NUMBER),
        );
    }
    Ok(pages)
}
