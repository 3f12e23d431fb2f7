//! The members in `GET /ui/state`.
//!
//! A member is described by its own answer, or else by its member key while etcd is reachable. Older values are never shown.
//! Every field is checked for its type, because other programs can write these documents.

use super::facts::Facts;
use primacy_core::Lsn;
use primacy_core::status::SyncRole;
use primacy_member::settings::Endpoint;
use primacy_member::status::progress::ProgressReport;
use primacy_store::records::directory::Member;
use primacy_store::records::member_key::field;
use serde::Deserialize as _;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The leader: the member that answers as such, or else the holder of the lease. Two members both answer so if the role
/// has moved between their answers; the one on the later timeline leads.
pub(super) fn leader(facts: &Facts) -> Option<&str> {
    let leads = |status: &Value| status["role"] == "primary" || status["role"] == "standby_leader";
    let leaders = facts.answers.iter().filter(|(_, status)| leads(status));
    let newest = leaders.max_by_key(|(_, status)| status["timeline"].as_u64());
    newest.map(|(name, _)| name.as_str()).or(facts.holder.as_deref())
}

/// The names of all members that have had a database, including those that are down.
pub(super) fn names(facts: &Facts) -> BTreeSet<&str> {
    let recorded = facts.view.members.keys().map(|name| name.as_str());
    let recorded = recorded.filter(|name| !facts.removed.contains(*name));
    facts.contents.members.keys().chain(facts.answers.keys()).map(String::as_str).chain(recorded).collect()
}

pub(super) fn all(facts: &Facts) -> Vec<Value> {
    let leader = leader(facts);
    let reported = leader.and_then(|name| facts.answers.get(name)).and_then(|status| {
        status["xlog"]["location"].as_u64().or(status["xlog"]["received_location"].as_u64())
    });
    let end = reported.or(facts.wal_end.filter(|_| leader.is_some()).map(|end| end.0));
    let sites = primacy_store::records::sites::in_store(&facts.contents);
    let describe = |name: &str| {
        let mut member = member(facts, name, leader == Some(name), end);
        member["site"] = json!(sites.get(&name.into()));
        member
    };
    names(facts).into_iter().map(describe).collect()
}

/// The source of a member's state, and that state in the format of `GET /patroni`.
fn status(facts: &Facts, name: &str) -> (&'static str, Value) {
    if let Some(answer) = facts.answers.get(name) {
        return ("agent", answer.clone());
    }
    let Some(key) = facts.contents.members.get(name).filter(|_| facts.is_store_current) else {
        return ("none", Value::Null);
    };
    let mut status = json!(key);
    status["xlog"] = json!({
        "location": key.get(field::XLOG_LOCATION).known().filter(|_| key.role == "primary"),
        "received_location": key.get(field::RECEIVE_LSN).known(),
        "replayed_location": key.get(field::REPLAY_LSN).known(),
    });
    let archive = key.get(field::ARCHIVE).known();
    status["archive"] = json!(archive.map(|archive| archive.summary()));
    if let Some(role) = facts.view.sync_role(&name.into()) {
        status[role.as_str()] = json!(true);
    }
    ("etcd", status)
}

fn member(facts: &Facts, name: &str, is_leader: bool, end: Option<u64>) -> Value {
    let (source, status) = status(facts, name);
    let text = |field: &str| status[field].as_str();
    let flag = |field: &str| status[field] == true;
    let role = match text("role") {
        // A key outlives its agent, so it does not show that a member still leads.
        Some("primary" | "standby_leader") if source == "etcd" && !is_leader => None,
        Some(role @ ("primary" | "standby_leader")) => Some(role),
        _ if is_leader => Some("leader"),
        other => other,
    };
    let xlog = &status["xlog"];
    let received = xlog["received_location"].as_u64();
    let replayed = xlog["replayed_location"].as_u64();
    let lag =
        |lsn: Option<u64>| lsn.zip(end).filter(|_| !is_leader).map(|(lsn, end)| end.saturating_sub(lsn));
    let sync = [SyncRole::Sync, SyncRole::Quorum].map(SyncRole::as_str).into_iter().find(|role| flag(role));
    let key = facts.contents.last_seen.get(name);
    let url = |api: Endpoint| format!("{}://{}/ui", if api.tls { "https" } else { "http" }, api.address);
    let archive = &status["archive"];
    json!({
        "name": name,
        "source": source,
        "has_key": facts.is_store_current.then(|| facts.contents.members.contains_key(name)),
        "address": key.and_then(Member::address).map(|address| address.to_string()),
        "dashboard": key.and_then(Member::api_endpoint).map(url),
        "role": role,
        "state": text("state"),
        "replication_state": text("replication_state"),
        "sync": sync.filter(|_| !is_leader),
        "timeline": status["timeline"].as_u64(),
        "lsn": xlog["location"].as_u64().or(received).map(|lsn| Lsn(lsn).to_string()),
        "receive_lag": lag(received),
        "replay_lag": lag(replayed),
        "replay_paused": xlog["paused"] == true,
        "delayed": flag("delayed_replay"),
        "upstream": status["upstream"]["member"].as_str(),
        "from_archive": status["upstream"]["archive"] == true,
        "failsafe": flag("failsafe_mode_is_active"),
        "server_version": status["server_version"].as_u64(),
        "version": status["primacy"]["version"].as_str(),
        "tags": status["tags"].as_object(),
        "progress": ProgressReport::deserialize(&status["progress"]).ok(),
        "pending_restart": flag("pending_restart").then(|| parameter_names(&status["pending_restart_reason"])),
        "scheduled_restart": status["scheduled_restart"]["schedule"].as_str(),
        "archive": archive.is_object().then(|| json!({
            "pending_files": archive["pending_files"].as_u64().unwrap_or(0),
            "lag_seconds": archive["lag_seconds"].as_u64().unwrap_or(0),
            "error": archive["error"].as_str(),
        })),
        "checksum_failures": status["checksums"]["failures"].as_u64(),
        "needs_operator": text("needs_operator"),
        "waits": text("waits"),
        "guard": text("guard"),
        "topology_error": text("topology_error"),
    })
}

fn parameter_names(reasons: &Value) -> Vec<&String> {
    reasons.as_object().into_iter().flat_map(|reasons| reasons.keys()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a` has a member key as the primary, and `b` as a standby.
    fn facts(is_store_current: bool, answers: Value) -> Facts {
        let answers = serde_json::from_value(answers).expect("an object");
        let mut facts = Facts { is_store_current, answers, ..Facts::default() };
        facts
            .contents
            .update_member("a", br#"{"role": "primary", "state": "running", "xlog_location": 900}"#);
        facts.contents.update_member("b", br#"{"role": "replica", "replay_lsn": 100, "timeline": "x"}"#);
        facts
    }

    fn column(facts: &Facts, field: &str) -> Value {
        all(facts).iter().map(|member| member[field].clone()).collect()
    }

    #[test]
    fn answers_give_roles_and_lag_without_etcd() {
        let primary = json!({"role": "primary", "xlog": {"location": 5000}});
        let standby =
            json!({"role": "replica", "xlog": {"received_location": 5000, "replayed_location": 4000}});
        let facts = facts(false, json!({"a": standby, "b": primary}));
        assert_eq!(column(&facts, "role"), json!(["replica", "primary"]));
        assert_eq!(column(&facts, "receive_lag"), json!([0, null]));
        assert_eq!(column(&facts, "replay_lag"), json!([1000, null]));
    }

    #[test]
    fn outdated_keys_are_not_shown() {
        let without_etcd = facts(false, json!({}));
        assert_eq!(column(&without_etcd, "source"), json!(["none", "none"]));
        assert_eq!(column(&without_etcd, "state"), json!([null, null]));
        let without_leader = facts(true, json!({}));
        assert_eq!(column(&without_leader, "role"), json!([null, "replica"]));
        assert_eq!(column(&without_leader, "replay_lag"), json!([null, null]));
        assert_eq!(column(&without_leader, "timeline"), json!([null, null]));
    }

    #[test]
    fn heartbeats_stand_in_for_a_leader_that_does_not_answer() {
        let facts = Facts { holder: Some("a".into()), wal_end: Some(Lsn(1000)), ..facts(true, json!({})) };
        assert_eq!(column(&facts, "role"), json!(["primary", "replica"]));
        assert_eq!(column(&facts, "replay_lag"), json!([null, 900]));
    }
}
