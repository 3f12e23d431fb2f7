//! `primacy etcd status`.

use crate::cli::etcd_args::Format;
use crate::cli::failure::{Code, Failure};
use crate::cli::terminal::{print, printable, table};
use primacy_features::managed_etcd;
use primacy_member::settings::Settings;
use primacy_store::backends::etcd::{EtcdHealth, EtcdMember, EtcdStatus, etcd_health};
use serde_json::{Value, json};
use std::time::Duration;

const COLUMNS: [&str; 10] =
    ["Member", "Endpoint", "Role", "State", "Version", "Term", "Size", "In use", "Round trip", "fsync p99"];

pub(super) async fn run(settings: &Settings, format: Format) -> Result<(), Failure> {
    let health = etcd_health(settings).await.map_err(Failure::not_done)?;
    let timing = settings.store.managed.as_ref().and_then(managed_etcd::running_timing);
    print(&match format {
        Format::Pretty => text(&health, timing),
        Format::Json => format!("{:#}", document(&health, timing)),
    })?;
    let mut answers = health.members.iter().filter_map(|member| member.status.as_ref().ok()).peekable();
    if answers.peek().is_none() {
        return Err(Failure(Code::Unreachable, "no etcd member answers".to_owned()));
    }
    match (health.has_quorum, answers.find_map(|status| status.alarms.first())) {
        (false, _) => Err(Failure::not_done("etcd has no quorum")),
        (true, Some(alarm)) => {
            Err(Failure::not_done(format!("etcd rejects writes because of its {alarm} alarm")))
        }
        (true, None) => check_keys(settings, &health).await,
    }
}

async fn check_keys(settings: &Settings, health: &EtcdHealth) -> Result<(), Failure> {
    let ids = managed_etcd::differing_members(settings, health).await;
    let differing = health.members.iter().filter(|member| member.id.is_some_and(|id| ids.contains(&id)));
    let names = Vec::from_iter(differing.map(|member| printable(&member.name))).join(", ");
    match ids.is_empty() {
        true => Ok(()),
        false => {
            Err(Failure::not_done(format!("etcd's keys differ on {names}; {}", managed_etcd::DAMAGE_HINT)))
        }
    }
}

/// Formats a number of bytes.
pub(super) fn size(bytes: u64) -> String {
    match bytes >> 10 {
        kib @ 0..1024 => format!("{kib} KiB"),
        kib => format!("{:.1} MiB", kib as f64 / 1024.0),
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_micros() as f64 / 1000.0
}

fn role(member: &EtcdMember) -> Option<&'static str> {
    let role = if member.is_learner {
        "learner"
    } else if member.is_leader() {
        "leader"
    } else {
        "follower"
    };
    member.id.map(|_| role)
}

fn state(member: &EtcdMember) -> &'static str {
    match &member.status {
        Err(_) => "unreachable",
        Ok(status) if status.leader_id.is_none() => "no leader",
        Ok(status) if !status.alarms.is_empty() => "alarm",
        Ok(_) => "running",
    }
}

fn fsync(status: &EtcdStatus) -> Option<Duration> {
    status.metrics.as_ref()?.fsync.quantile(0.99)
}

fn text(health: &EtcdHealth, timing: Option<(Duration, Duration)>) -> String {
    let mut rows = Vec::new();
    let mut notes = String::new();
    let time = |time| format!("{:.1} ms", milliseconds(time));
    for member in &health.members {
        let mut cells = [&member.name, &member.endpoint, role(member).unwrap_or_default(), state(member)]
            .map(str::to_owned)
            .to_vec();
        match &member.status {
            Ok(status) => cells.extend([
                status.version.clone(),
                status.term.to_string(),
                size(status.size_bytes),
                size(status.in_use_bytes),
                time(status.round_trip),
                fsync(status).map(time).unwrap_or_default(),
            ]),
            Err(why) => {
                let name = if member.name.is_empty() { &member.endpoint } else { &member.name };
                notes.extend(["\n", &printable(&format!("{name}: {why}"))]);
            }
        }
        rows.push(cells);
    }
    if let Some((heartbeat, election)) = timing {
        let heartbeat = heartbeat.as_millis();
        let election = election.as_millis();
        notes += &format!("\nThis host: heartbeat interval {heartbeat} ms, election timeout {election} ms");
    }
    format!("{}{notes}", table(&COLUMNS, rows))
}

/// IDs are hexadecimal strings, as in etcd's log: many JSON parsers round numbers of 64 bits.
fn document(health: &EtcdHealth, timing: Option<(Duration, Duration)>) -> Value {
    let member = |member: &EtcdMember| {
        let status = member.status.as_ref().ok();
        let metrics = status.and_then(|status| status.metrics.as_ref());
        json!({
            "name": member.name,
            "id": member.id.map(|id| format!("{id:x}")),
            "endpoint": member.endpoint,
            "role": role(member),
            "state": state(member),
            "error": member.status.as_ref().err(),
            "cluster_id": status.map(|status| format!("{:x}", status.cluster_id)),
            "version": status.map(|status| &status.version),
            "term": status.map(|status| status.term),
            "revision": status.map(|status| status.revision),
            "compacted_revision": metrics.and_then(|metrics| metrics.compacted_revision),
            "size_bytes": status.map(|status| status.size_bytes),
            "in_use_bytes": status.map(|status| status.in_use_bytes),
            "quota_bytes": metrics.and_then(|metrics| metrics.quota_bytes),
            "alarms": status.map(|status| &status.alarms),
            "round_trip_ms": status.map(|status| milliseconds(status.round_trip)),
            "fsync_p99_ms": status.and_then(fsync).map(milliseconds),
        })
    };
    json!({
        "has_quorum": health.has_quorum,
        "heartbeat_interval_ms": timing.map(|(heartbeat, _)| heartbeat.as_millis() as u64),
        "election_timeout_ms": timing.map(|(_, election)| election.as_millis() as u64),
        "members": health.members.iter().map(member).collect::<Vec<_>>(),
    })
}
