//! Checks the local program against the versions that the members last ran.

use super::local::LocalEtcd;
use super::process::LOG_FILE;
use super::program::Program;
use crate::store::etcd::roster::RosterEntry;
use anyhow::{Context, anyhow, ensure};
use primacy_core::policy::etcd::version::{self, Version};
use std::fs::File;
use std::io::{BufRead, BufReader};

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
        let files: Result<Vec<_>, _> =
            local.log_files()?.iter().map(|path| File::open(path).map(BufReader::new)).collect();
        ensure!(
            !files.and_then(primacy_etcd::replays_v2_request).context("could not read etcd's Raft log")?,
            "primacy.etcd.bin: etcd {} would crash on entries that an earlier version has left in this member's Raft log; \
             restart this member with etcd 3.6, and let it run for a few minutes first",
            program.version
        );
    }
    Ok(program)
}

/// The last version that has run as a member according to etcd's log. Earlier releases of the agent have saved no versions.
fn logged_version(local: &LocalEtcd) -> Option<Version> {
    let logs = [&format!("{LOG_FILE}.old"), LOG_FILE].map(|name| File::open(local.path(name)));
    let lines =
        logs.into_iter().flatten().flat_map(|log| BufReader::new(log).split(b'\n').map_while(Result::ok));
    let (mut started, mut served) = (None, None);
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
