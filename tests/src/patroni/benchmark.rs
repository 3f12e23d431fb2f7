//! `cargo lab benchmark`: measures an agent's response times and memory use. The results have no pass
//! criteria.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use rustix::param::page_size;
use serde_json::json;

use super::sample::{Members, Sample, request};
use crate::cluster::{self, Node};
use crate::lab::Options;
use crate::lab::shell::poll_until;
use crate::system::processes::{Signal, Target};

/// The time within which a configuration change must take effect.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The interval between health checks, giving 200 per second.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Runs all measurements and returns one line per result.
///
/// # Errors
/// The cluster failed to perform a measured operation.
pub fn measure(options: &Options) -> Result<String> {
    Ok(Sample::Plain.run("times", options, times)? + &Sample::Tls.run("memory", options, memory)?)
}

fn times(members: &Members) -> Result<String> {
    members.cluster.dcs(json!({ "ttl": 5 }));
    let [leader, standby, third] = members.beginning_with(members.start_agents()?);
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
    let restart = format!("restart {} --force", leader.name());
    lines += &health_check_latency("while PostgreSQL restarts", leader, || {
        members.primacy(leader, &restart).map(drop)
    })?;
    lines += &health_check_latency("on a standby during a failover", standby, || {
        leader.signal(&[Target::Agent], Signal::Kill)?;
        poll_until("a new primary", cluster::TIMEOUT, || {
            Ok([standby, third].iter().any(|node| node.is_ok("/primary")))
        })
    })?;
    Ok(lines)
}

/// Measures `GET /primary` on a member, with a new connection per request, while `work` runs.
fn health_check_latency(
    when: &str,
    member: &Node,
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
    via: &Node,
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
fn memory(members: &Members) -> Result<String> {
    members.start_agents()?;
    for args in ["switchover --force", "reload", "restart --force", "switchover --force", "version batman"] {
        members.primacy(members.wait_for_all()?, args)?;
    }
    let mut lines = String::new();
    for member in &members.nodes {
        let processes = member.processes()?;
        let (agent, guard) = processes.agent.zip(processes.guard).context("no agent or no guard")?;
        let (agent, guard) = (resident(agent)?, resident(guard)?);
        let [agent, guard, both] = [agent.len(), guard.len(), agent.union(&guard).count()]
            .map(|pages| (pages * page_size()) as f64 / 1e6);
        lines += &format!(
            "resident memory on {member:?}, with TLS: agent {agent:.1} MB, guard {guard:.1} MB; together {both:.1} MB\n"
        );
    }
    Ok(lines)
}

/// The frame numbers of a process's resident pages. Agent and guard run the same executable and share pages,
/// which must be counted once.
fn resident(pid: i32) -> Result<BTreeSet<u64>> {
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
