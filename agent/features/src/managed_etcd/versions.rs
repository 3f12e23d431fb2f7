//! Checks the local program against the versions that the members last ran.

use super::local::{LEFT, LocalEtcd};
use super::process::LOG_FILE;
use super::program::Program;
use anyhow::{Context, anyhow, ensure};
use primacy_core::policy::etcd::version::{self, Version};
use primacy_member::host::clock::tick;
use primacy_member::log::standing;
use primacy_store::backends::etcd::roster::{Roster, RosterEntry};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Returns the program if it may start beside `members`: on the local data if `keeps_data` is set, and otherwise as a new member.
pub(super) fn checked_program(
    local: &LocalEtcd,
    members: &[RosterEntry],
    keeps_data: bool,
) -> anyhow::Result<Program> {
    let program = Program::of(&local.config)?;
    let version = |member: &RosterEntry| Version::parse(member.version.as_ref()?);
    let started = members.iter().filter(|member| !member.name.is_empty());
    let (own, others): (Vec<_>, Vec<_>) = started
        .map(|member| (member.name.as_str(), version(member)))
        .partition(|(name, _)| *name == local.name());
    let own =
        keeps_data.then(|| own.first().and_then(|own| own.1).or_else(|| logged_version(local))).flatten();
    version::check(program.version, own, &others).map_err(|why| anyhow!("primacy.etcd.bin: {why}"))?;
    let is_upgrade = keeps_data && own.is_none_or(|own| own.series() != Ok(program.series));
    if is_upgrade && !program.series.reads_v2_entries {
        ensure!(
            !has_v2_entries(local)?,
            "primacy.etcd.bin: etcd {} would crash on entries that an earlier version has left in this member's Raft log; \
             restart this member with etcd 3.6, and let it run for a few minutes first",
            program.version
        );
    }
    Ok(program)
}

/// Reports an installed program that would be refused at the next start, as after an upgrade of its package. Never returns.
pub(super) async fn watch_program(local: LocalEtcd) {
    const KEY: &str = "etcd program";
    let changed_at = |path: &Path| path.metadata().ok().map(|it| (it.ino(), it.ctime(), it.ctime_nsec()));
    let mut accepted: Option<(PathBuf, _)> = None;
    loop {
        tick(Duration::from_secs(10)).await;
        if accepted.as_ref().is_some_and(|(path, at)| changed_at(path) == *at) {
            continue;
        }
        match next_program(&local) {
            Ok(Program { path, .. }) => {
                standing::resolve(KEY);
                accepted = Some((path.clone(), changed_at(&path)));
            }
            Err(error) => {
                accepted = None;
                if !standing::has(KEY) {
                    tracing::error!(standing = KEY, "etcd could not start again: {error:#}");
                }
            }
        }
    }
}

/// Returns the installed program if it may start, according to the saved list of members.
pub(super) fn next_program(local: &LocalEtcd) -> anyhow::Result<Program> {
    let roster = Roster::last_known(&local.settings).filter(|_| !local.has_marker(LEFT));
    checked_program(local, &roster.unwrap_or_default().members, local.has_data().unwrap_or(true))
}

/// Whether `program` is of the series that must remove v2 entries from the Raft log, and there are some or will be.
pub(super) fn must_shorten_log(local: &LocalEtcd, program: &Program) -> bool {
    let members = local.roster().unwrap_or_default().members;
    let mut running = members.iter().filter_map(|it| Version::parse(it.version.as_ref()?)?.series().ok());
    program.series.removes_v2_entries()
        && (running.any(|it| it.writes_v2_entries) || has_v2_entries(local).unwrap_or(true))
}

fn has_v2_entries(local: &LocalEtcd) -> anyhow::Result<bool> {
    let files: Result<Vec<_>, _> =
        local.log_files()?.iter().map(|path| File::open(path).map(BufReader::new)).collect();
    files.and_then(primacy_etcd::replays_v2_request).context("could not read etcd's Raft log")
}

/// The last version that has run as a member according to etcd's log. Earlier releases of the agent have saved no versions.
fn logged_version(local: &LocalEtcd) -> Option<Version> {
    let logs = [&format!("{LOG_FILE}.old"), LOG_FILE].map(|name| File::open(local.path(name)));
    let lines =
        logs.into_iter().flatten().flat_map(|log| BufReader::new(log).split(b'\n').map_while(Result::ok));
    let mut started = None;
    let mut served = None;
    for line in lines {
        let line = String::from_utf8_lossy(&line);
        if let Some((_, rest)) = line.split_once(r#""etcd-version":""#) {
            started = rest.split('"').next().and_then(Version::parse);
        } else if line.contains(super::process::READY_MESSAGE) {
            served = started;
        }
    }
    served
}
