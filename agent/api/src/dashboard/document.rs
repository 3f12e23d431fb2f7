//! The body of `GET /ui/state`, whose types `assets/types.js` describes. Only the dashboard of the same release reads it.
//!
//! It needs no credentials, so it has no addresses, versions or error messages of etcd, and nothing from `/diagnostics`.

use super::facts::Facts;
use super::{members, timeline};
use primacy_core::policy::standby_cluster::is_standby_cluster;
use primacy_features::backup::report::Report;
use primacy_member::settings::{Section, Settings, pause, tags};
use primacy_store::backend::Server;
use serde::Deserialize as _;
use serde_json::{Value, json};

pub(super) fn build(settings: &Settings, facts: &Facts) -> Value {
    let dynamic = facts.contents.section().cloned().unwrap_or_default();
    let (changes, other_losses) = timeline::build(&facts.view, &facts.contents);
    let upstream = facts.contents.standby_cluster().ok().flatten();
    let scheduled = facts.contents.switchover.as_ref();
    json!({
        "scope": settings.scope,
        "served_by": settings.name,
        "version": env!("CARGO_PKG_VERSION"),
        "now": jiff::Timestamp::now().as_millisecond(),
        "age_ms": facts.answers_age.as_millis() as u64,
        "read_only": settings.witness,
        "needs_password": settings.rest.authentication.is_some(),
        "store": {"name": settings.store.name(), "is_current": facts.is_store_current, "age_seconds": facts.store_age},
        "leader": members::leader(facts),
        "members": members::all(facts),
        "replication": replication(facts, &dynamic),
        "standby_cluster": is_standby_cluster(&facts.view)
            .then(|| json!({"upstream": upstream.map(|upstream| upstream.describe())})),
        "maintenance": pause::details(&dynamic).map(|(until, reason)| json!({"until": until, "reason": reason})),
        "scheduled_switchover": scheduled.and_then(|it| Some(json!({"at": it.at?, "to": it.candidate}))),
        "etcd": etcd(settings, facts),
        "backup": backup(facts),
        "changes": changes,
        "other_losses": other_losses,
    })
}

/// The configured mode, and the standbys that commits wait for according to the quorum record.
fn replication(facts: &Facts, dynamic: &Section) -> Option<Value> {
    let quorum = &facts.view.quorum_record.as_ref()?.quorum;
    let mode = match dynamic.get("synchronous_mode") {
        Some(Value::String(mode)) if mode.eq_ignore_ascii_case("quorum") => "quorum",
        None | Some(Value::Null) => "quorum",
        Some(mode) if tags::is_true(mode) => "on",
        Some(_) => "off",
    };
    let standbys = quorum.sync_standbys();
    Some(json!({
        "mode": mode,
        "needed": standbys.needed,
        "standbys": standbys.members,
        "electable": quorum.members.keys().collect::<Vec<_>>(),
    }))
}

/// The report of the member that knows the newest backup, and the members that cannot use the repository.
fn backup(facts: &Facts) -> Option<Value> {
    let parse = |status: &Value| {
        Report::deserialize(&status["primacy"]["backup"]).ok().filter(|report| report.is_checked)
    };
    let reports: Vec<_> =
        facts.answers.iter().filter_map(|(name, status)| Some((name, parse(status)?))).collect();
    let (_, report) = reports.iter().max_by_key(|(_, report)| report.newest)?;
    let without_access = reports.iter().filter(|(_, report)| report.repository_error.is_some());
    // Only the primary has these.
    let recoverable = reports.iter().find_map(|(_, report)| report.recoverable.last());
    let has_gap = reports.iter().any(|(_, report)| report.gap.is_some());
    Some(json!({
        "recoverable_from": recoverable.map(|period| period.from),
        "has_gap": has_gap,
        "is_damaged": report.damage_found.is_some(),
        "verified": report.verifications.succeeded,
        "checked": report.checks.succeeded,
        "newest": report.newest,
        "is_overdue": report.is_overdue,
        "running_on": report.backups.running_on,
        "failures": report.backups.failures,
        "verification_failures": report.verifications.failures,
        "without_access": without_access.map(|(name, _)| name).collect::<Vec<_>>(),
    }))
}

fn etcd(settings: &Settings, facts: &Facts) -> Option<Value> {
    let (health, age) = facts.etcd.as_ref()?;
    let databases = members::names(facts);
    // Each member of a managed etcd belongs to an agent of the same name.
    let is_witness = |name: &str| {
        settings.store.managed.is_some()
            && !facts.view.members.is_empty()
            && !name.is_empty()
            && !databases.contains(name)
    };
    let member = |server: &Server| {
        let mut fields = json!(server);
        fields["is_witness"] = json!(is_witness(&server.name));
        fields
    };
    Some(json!({
        "has_quorum": health.has_quorum,
        "age_seconds": age.as_secs(),
        "members": health.servers.iter().map(member).collect::<Vec<_>>(),
    }))
}
