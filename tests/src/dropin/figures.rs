//! How quickly an agent answers and acts, and how much memory it takes. Printed, never judged.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use rustix::param::page_size;
use rustix::process::{Pid, Signal, kill_process};

use super::cluster::{self, Cluster, ask, beginning_with, soon};
use super::sample::{MEMBERS, Sample};
use crate::lab::Lab;
use crate::tools::PATIENCE;

/// 200 health checks a second.
const EVERY: Duration = Duration::from_millis(5);

/// Measures all of it, and returns a line for each figure.
///
/// # Errors
/// If a cluster doesn't do what is to be measured.
pub fn measure(lab: &Lab) -> Result<String> {
    Ok(cluster::with(lab, "times", Sample::Plain, times)?
        + &cluster::with(lab, "memory", Sample::Tls, memory)?)
}

fn times(cluster: &Cluster) -> Result<String> {
    cluster.edit(|file| file["bootstrap"]["dcs"]["ttl"] = 5.into())?;
    let agents = cluster.start_agents()?;
    let [leader, standby, third] = beginning_with(&cluster.wait_for_all()?);
    let mut lines = checks("at rest", leader, || {
        sleep(Duration::from_secs(10));
        Ok(())
    })?;
    let says = |request: &str, words: &str| Ok(ask(standby, request)?.text.matches(words).count());
    let pause = [r#"{"pause": true}"#, r#"{"pause": null}"#];
    lines += &reaction("a pause", third, pause, || says("GET /patroni", r#""pause""#))?;
    let parameter =
        ["5MB", "6MB"].map(|size| format!(r#"{{"postgresql": {{"parameters": {{"work_mem": "{size}"}}}}}}"#));
    let reloads = || says("GET /events?follow=false", "read its configuration again");
    lines += &reaction("a setting of PostgreSQL", third, [&parameter[0], &parameter[1]], reloads)?;
    let mut anew = String::new();
    lines += &checks("while agents begin anew", leader, || {
        let mode = [r#"{"failsafe_mode": false}"#, r#"{"failsafe_mode": true}"#];
        anew = reaction("a setting of the agents", third, mode, || says("GET /failsafe", "http://"))?;
        Ok(())
    })?;
    lines += &anew;
    let restart = format!("restart {leader} --force");
    lines += &checks("while PostgreSQL restarts", leader, || cluster.primacy(leader, &restart).map(drop))?;
    let (_, agent) =
        MEMBERS.iter().zip(&agents).find(|(member, _)| **member == leader).context("its agent")?;
    lines += &checks("at a standby, in a failover", standby, || {
        kill_process(Pid::from_child(&agent.0), Signal::KILL)?;
        let leads = |member: &&str| ask(member, "GET /primary").is_ok_and(|answer| answer.code == 200);
        soon(|| [standby, third].into_iter().find(leads).map(drop).context("nobody leads"))
    })?;
    Ok(lines)
}

/// Asks a member whether it is the primary, each time over a new connection, for as long as `work` takes.
fn checks(when: &str, member: &str, work: impl FnOnce() -> Result<()> + Send) -> Result<String> {
    std::thread::scope(|threads| {
        let work = threads.spawn(work);
        let (mut took, mut codes) = (Vec::new(), Vec::new());
        while took.is_empty() || !work.is_finished() {
            let begun = Instant::now();
            codes.push(ask(member, "GET /primary").ok().map(|answer| answer.code));
            took.push(begun.elapsed());
            sleep(EVERY.saturating_sub(begun.elapsed()));
        }
        work.join().map_err(|_| anyhow!("a panic {when}"))??;
        let [refused, silent] =
            [Some(503), None].map(|code| codes.iter().filter(|one| **one == code).count());
        Ok(format!("GET /primary {when}: {}; {refused} said 503, {silent} nothing\n", spread(took)))
    })
}

/// From the moment that the store has a change until another member shows that it is in force.
fn reaction(what: &str, by: &str, patches: [&str; 2], shown: impl Fn() -> Result<usize>) -> Result<String> {
    let mut took = Vec::new();
    for patch in patches.iter().cycle().take(20) {
        let before = shown()?;
        let answer = ask(by, &format!("PATCH /config {patch}"))?;
        ensure!(answer.code == 200, "{patch}: {}", answer.text);
        let written = Instant::now();
        while shown()? == before {
            ensure!(written.elapsed() < PATIENCE, "{patch} has no effect");
            sleep(Duration::from_millis(2));
        }
        took.push(written.elapsed());
        sleep(Duration::from_millis(500));
    }
    Ok(format!("{what} is in force after: {}\n", spread(took)))
}

fn spread(mut took: Vec<Duration>) -> String {
    took.sort();
    let [median, slowest] = [took.len() / 2, took.len() - 1].map(|at| took[at].as_secs_f64() * 1e3);
    format!("median {median:.2} ms, slowest {slowest:.0} ms of {}", took.len())
}

/// With TLS everywhere, after each member has had something to do.
fn memory(cluster: &Cluster) -> Result<String> {
    let agents = cluster.start_agents()?;
    for words in ["switchover --force", "reload", "restart --force", "switchover --force", "version batman"] {
        cluster.primacy(&cluster.wait_for_all()?, words)?;
    }
    let mut lines = String::new();
    for (member, agent) in MEMBERS.iter().zip(&agents) {
        let postmaster = fs::read_to_string(cluster.folder.join(format!("data/{member}/postmaster.pid")))?;
        let guard = parent(postmaster.lines().next().unwrap_or_default())?;
        let (agent, guard) = (resident(agent.0.id())?, resident(guard)?);
        let [agent, guard, both] = [agent.len(), guard.len(), agent.union(&guard).count()]
            .map(|pages| (pages * page_size()) as f64 / 1e6);
        lines += &format!(
            "resident at {member}, with TLS: agent {agent:.1} MB, guard {guard:.1} MB; together {both:.1} MB\n"
        );
    }
    Ok(lines)
}

fn parent(pid: &str) -> Result<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    Ok(status.lines().find_map(|line| line.strip_prefix("PPid:")).context("a parent")?.trim().parse()?)
}

/// The pages of memory that a process has, by their numbers: agent and guard are one program, and share most of the guard's.
fn resident(pid: u32) -> Result<BTreeSet<u64>> {
    // As proc_pid_pagemap(5) has them.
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
