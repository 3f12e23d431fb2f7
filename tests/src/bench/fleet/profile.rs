//! The settings of a fleet, and the recording of a real cluster that has them.

use std::fmt;
use std::fs;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::etcd::{Etcd, Rates, endpoints, in_runtime};
use super::traffic::{Timing, Traffic, observe};
use crate::cluster::{Node, TIMEOUT};
use crate::lab::shell::wait_until;
use crate::patroni::sample::{Members, data_dir, port};

/// The time in which a change of the settings stops causing traffic of its own.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// A replication mode and a `ttl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Profile {
    is_quorum: bool,
    /// In seconds; `None` for the default.
    ttl: Option<u32>,
}

impl FromStr for Profile {
    type Err = String;

    fn from_str(text: &str) -> Result<Profile, String> {
        let (mode, ttl) = text.split_once(':').map_or((text, None), |(mode, ttl)| (mode, Some(ttl.parse())));
        match (mode, ttl.transpose()) {
            ("async" | "quorum", Ok(ttl)) => Ok(Profile { is_quorum: mode == "quorum", ttl }),
            _ => Err("expected async or quorum, optionally with a ttl in seconds, as in async:30".to_owned()),
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_quorum { "quorum" } else { "async" })?;
        self.ttl.map_or(Ok(()), |ttl| write!(f, ", ttl {ttl}"))
    }
}

/// Runs one real cluster with continuous writes, records its traffic in each profile, and ends it.
pub(super) fn record(members: &Members, etcd: &Etcd, profiles: &[Profile]) -> Result<Vec<(Traffic, Rates)>> {
    members
        .cluster
        .dcs(json!({"ttl": null, "loop_wait": null, "retry_timeout": null, "maximum_lag_on_failover": null}));
    for (first, node) in members.nodes.iter().enumerate() {
        node.configure(json!({"etcd3": {"host": null, "hosts": endpoints(first)}}));
    }
    let leader = members.start_agents()?;
    // Members publish their WAL positions only while these advance.
    fs::write(
        leader.home().join("writes.sql"),
        "CREATE TABLE writes ();\nINSERT INTO writes DEFAULT VALUES \\watch 0.2\n",
    )?;
    let mut writer =
        leader.spawn(&["sh", "-c", &format!("psql -Xw -p {} -h $PWD/data -f writes.sql", port(leader))])?;

    let record_one = |profile: &Profile| {
        eprintln!("{profile}: recording a real cluster");
        let timing = apply(leader, *profile)?;
        std::thread::sleep(SETTLING_TIME);
        let recording = in_runtime(observe(etcd, "/service/batman/", timing))?;
        ensure!(writer.is_running(), "the writer has ended: {}", writer.text());
        ensure!(members.wait_for_all()? == leader, "the real cluster failed over; use a quieter machine");
        Ok(recording)
    };
    let recordings = profiles.iter().map(record_one).collect::<Result<_>>()?;
    // Every later etcd has the same ports, so the agents would add their traffic to the emulator's.
    members.nodes.iter().try_for_each(|node| node.crash())?;
    Ok(recordings)
}

/// Changes the cluster's settings, and returns the timing that the leader has derived from them.
fn apply(leader: &Node, profile: Profile) -> Result<Timing> {
    let mode = if profile.is_quorum { json!("quorum") } else { json!(false) };
    let response = leader.rest("PATCH", "/config", json!({"synchronous_mode": mode, "ttl": profile.ttl}))?;
    ensure!(response.code == 200, "the agent refused the profile {profile}: {}", response.text);
    wait_until("the new replication mode", TIMEOUT, || {
        Ok(leader.value("SHOW synchronous_standby_names")?.is_empty() != profile.is_quorum)
    })?;
    // The journal has the core's configuration, with all durations in microseconds.
    let journal = fs::read_to_string(data_dir(leader).with_extension("run").join("journal.jsonl"))?;
    let config = journal.lines().rev().find_map(|line| {
        let line: Value = serde_json::from_str(line).ok()?;
        line.get("config").or_else(|| line.pointer("/start/config")).cloned()
    });
    let config = config.context("the leader's journal has no configuration")?;
    let span = |field: &str| {
        let micros =
            config[field].as_u64().with_context(|| format!("the core's configuration has no {field}"));
        micros.map(Duration::from_micros)
    };
    Ok(Timing {
        ttl: span("ttl")?,
        request_timeout: span("store_patience")?,
        retry_delay: span("retry_after")?,
        watch_idle: span("beat_every")? * 2,
        failover_delay: span(if profile.is_quorum { "suspect_after" } else { "ttl" })?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_modes_and_ttl() {
        let shown = |text: &str| text.parse::<Profile>().ok().map(|profile| profile.to_string());
        assert_eq!(shown("quorum").as_deref(), Some("quorum"));
        assert_eq!(shown("async:30").as_deref(), Some("async, ttl 30"));
        assert_eq!(["sync", "async:", "quorum:5s"].map(shown), [None, None, None]);
    }
}
