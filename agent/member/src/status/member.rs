//! The body of `GET /patroni`, for the agent that sends it and for all that read it.
//!
//! Patroni and earlier releases omit some fields. Where that differs from an empty value, the field is an `Option`, or a method
//! returns one.

use super::progress::ProgressReport;
use super::upstream::Following;
use primacy_core::inquiry::{StoreAccess, WalEnd};
use primacy_core::policy::topology::Upstream;
use primacy_core::successor::Candidacy;
use primacy_core::{Epoch, Lsn, Name, Position};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::ops::Not;

/// A member's status document. The fields are sent in this order; see `docs/reference/rest-api.md`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    pub state: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub postmaster_start_time: Option<String>,
    pub role: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_version: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<ProgressReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<Archive>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checksums: Option<Checksums>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit_library: Option<primacy_postgres::CommitLibrary>,
    /// The number of commits that wait for a synchronous standby; absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting_commits: Option<std::num::NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub xlog: Option<Wal>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeline: Option<Epoch>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database_system_identifier: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication_state: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replication: Vec<Sender>,
    #[serde(skip_serializing_if = "Not::not")]
    pub sync_standby: bool,
    #[serde(skip_serializing_if = "Not::not")]
    pub quorum_standby: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needs_operator: Option<String>,
    /// A synchronous mode is configured, but this primary's commits wait for none of its standbys.
    #[serde(skip_serializing_if = "Not::not")]
    pub commits_alone: bool,
    /// The places where `synchronous_commit` bypasses synchronous replication.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub synchronous_commit: Vec<String>,
    /// A decision must use [`MemberStatus::losses`], because this is also empty while it is unknown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreplicated_slots: Vec<String>,
    /// The number in each database that has any. The same applies.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unlogged_tables: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "Not::not")]
    pub pause: bool,
    #[serde(skip_serializing_if = "Not::not")]
    pub watchdog_failed: bool,
    #[serde(skip_serializing_if = "Not::not")]
    pub cluster_unlocked: bool,
    #[serde(skip_serializing_if = "Not::not")]
    pub failsafe_mode_is_active: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promised_by: Option<Vec<Name>>,
    #[serde(skip_serializing_if = "Not::not")]
    pub pending_restart: bool,
    /// The `old_value` and the `new_value` of each parameter.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pending_restart_reason: BTreeMap<String, Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduled_restart: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guard: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream: Option<Following>,
    #[serde(skip_serializing_if = "Not::not")]
    pub delayed_replay: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topology_error: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub logical_slots: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dcs_last_seen: Option<u64>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub tags: Map<String, Value>,
    pub patroni: Identity,
    pub primacy: Extensions,
}

/// The field `archive`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Archive {
    pub pending_files: u64,
    pub pending_bytes: u64,
    pub lag_seconds: u64,
    pub failures: u64,
    pub error: Option<String>,
    pub unreadable: bool,
}

/// The field `checksums`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Checksums {
    pub enabled: bool,
    pub failures: u64,
    pub last_failure: Option<String>,
}

/// The field `xlog`. A running standby has all fields but the first, and any other server only that.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Wal {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<Lsn>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub received_location: Option<Lsn>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replayed_location: Option<Lsn>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replayed_timestamp: Option<Option<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
}

/// A row of `pg_stat_replication`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Sender {
    pub usename: Option<String>,
    pub application_name: Option<String>,
    pub client_addr: Option<String>,
    pub state: Option<String>,
    pub sync_state: Option<String>,
    pub sync_priority: Option<i64>,
}

/// The field `patroni`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Identity {
    pub version: String,
    pub scope: String,
    pub name: String,
}

/// The field `primacy`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Extensions {
    pub version: Option<String>,
    /// `None` if the agent does not report it, and `Some(None)` if the member cannot take part in an election.
    #[serde(deserialize_with = "present")]
    pub candidacy: Option<Option<Candidacy>>,
    pub store_access: Option<StoreAccess>,
    /// `None` if the agent does not report it, and `Some(None)` while it does not know yet.
    #[serde(deserialize_with = "present")]
    pub wal_end: Option<Option<WalEnd>>,
    /// No restart is in progress, and the pending parameters are known.
    pub restartable: bool,
    /// The revision of the dynamic configuration that the pending parameters reflect.
    pub config_revision: i64,
    pub losses_unknown: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archiving: Option<Archiving>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<serde_json::Value>,
}

/// The field `primacy.archiving`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Archiving {
    pub ended: bool,
    pub recorded_in_role: Option<String>,
    pub timeout_seconds: Option<u64>,
    pub unarchived_seconds: Option<u64>,
}

fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(field: D) -> Result<Option<T>, D::Error> {
    T::deserialize(field).map(Some)
}

/// What only a primary has, and any switchover loses.
pub struct Losses<'a> {
    /// The slots that are not copied to the standbys.
    pub slots: Vec<&'a str>,
    /// The databases that have unlogged tables.
    pub databases: Vec<&'a str>,
}

impl Sender {
    /// The name of the standby, if it streams.
    pub fn streaming_name(&self) -> Option<&str> {
        self.application_name.as_deref().filter(|_| self.state.as_deref() == Some("streaming"))
    }
}

impl MemberStatus {
    /// `None` if `document` is not a status document.
    pub fn from_json(document: &Value) -> Option<MemberStatus> {
        MemberStatus::deserialize(document).ok().filter(|status| !status.state.is_empty())
    }

    /// Whether this is the document of that member. Its address may have passed to another one.
    pub fn is_of(&self, scope: &str, name: &str) -> bool {
        self.patroni.scope == scope && self.patroni.name == name
    }

    /// Whether it is the primary or the leader of a standby cluster.
    pub fn leads(&self) -> bool {
        self.role == "primary" || self.role == "standby_leader"
    }

    pub fn is_streaming(&self) -> bool {
        self.replication_state.as_deref() == Some("streaming")
    }

    /// Whether it is a standby that is healthy although it is not connected to the leader: it streams from another standby, only
    /// restores from the archive, or is still replaying delayed WAL.
    pub fn is_detached_by_design(&self) -> bool {
        self.upstream.as_ref().is_some_and(|following| {
            let receiving = following.is_receiving(self.replication_state.as_deref());
            following.awaits_replay || (receiving && following.upstream() != Upstream::Leader)
        })
    }

    /// The end of the WAL of a server that is not a running standby.
    pub fn written(&self) -> Option<Lsn> {
        self.xlog.as_ref()?.location
    }

    /// The end of the WAL that a running standby has replayed.
    pub fn replayed(&self) -> Option<Lsn> {
        self.xlog.as_ref()?.replayed_location
    }

    /// The end of its WAL.
    pub fn position(&self) -> Option<Position> {
        let ends =
            self.xlog.iter().flat_map(|wal| [wal.location, wal.received_location, wal.replayed_location]);
        let candidacy = self.primacy.candidacy.flatten().map(|candidacy| candidacy.end);
        Some(Position { epoch: self.timeline?, lsn: ends.chain([candidacy]).flatten().max()? })
    }

    /// `None` if it cannot take part in an election. An agent that does not report that is judged by Patroni's fields.
    pub fn candidacy(&self) -> Option<Candidacy> {
        self.primacy.candidacy.unwrap_or_else(|| {
            let mut candidacy = Candidacy::new(self.xlog.as_ref()?.received_location?);
            candidacy.backlog = candidacy.end.0.saturating_sub(self.replayed()?.0);
            (self.role == "replica" && self.state == "running").then_some(candidacy)
        })
    }

    /// `None` unless this primary says that it has examined its slots and databases.
    pub fn losses(&self) -> Option<Losses<'_>> {
        (self.primacy.losses_unknown == Some(false)).then(|| Losses {
            slots: self.unreplicated_slots.iter().map(String::as_str).collect(),
            databases: self.unlogged_tables.keys().map(String::as_str).collect(),
        })
    }

    /// This primary's permanent logical slots of which `standby` does not report a ready copy.
    pub fn unready_copies(&self, standby: Option<&MemberStatus>) -> Vec<&str> {
        let is_ready = |of: &MemberStatus, slot| of.logical_slots.get(slot).is_some_and(|it| it == "ready");
        let slots = self.logical_slots.keys().filter(|slot| is_ready(self, *slot));
        slots.filter(|slot| !standby.is_some_and(|it| is_ready(it, *slot))).map(String::as_str).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(document: Value) -> MemberStatus {
        serde_json::from_value(document).expect("a status")
    }

    #[test]
    fn a_reported_candidacy_overrides_the_fields_of_older_agents() {
        let candidacy = |state: &str, primacy: Value| {
            let xlog = json!({"received_location": 900, "replayed_location": 700});
            let status = read(json!({"role": "replica", "state": state, "xlog": xlog, "primacy": primacy}));
            status.candidacy().map(|peer| (peer.end.0, peer.backlog, peer.loss_accepted))
        };
        assert_eq!(candidacy("running", json!({"version": "0.1.0"})), Some((900, 200, false)));
        assert_eq!(candidacy("starting", json!({"version": "0.1.0"})), None);
        assert_eq!(candidacy("running", json!({"candidacy": null})), None);
        let reported = json!({"candidacy": {"end": 5, "backlog": 1, "loss_accepted": true}});
        assert_eq!(candidacy("starting", reported), Some((5, 1, true)));
    }

    #[test]
    fn missing_fields_do_not_mean_that_nothing_is_lost() {
        let documents = [json!({}), json!({"losses_unknown": true}), json!({"losses_unknown": false})];
        let known = documents.map(|primacy| read(json!({"primacy": primacy})).losses().is_some());
        assert_eq!(known, [false, false, true]);
    }

    #[test]
    fn the_document_of_patroni_is_readable() {
        let status = read(json!({
            "state": "running", "role": "replica", "timeline": 4, "dcs_last_seen": 1,
            "xlog": {"received_location": null, "replayed_location": 16, "replayed_timestamp": null, "paused": false},
            "replication": [{"application_name": "c", "client_addr": null, "state": "streaming"}],
            "patroni": {"version": "3.0.2", "scope": "main"},
        }));
        assert_eq!(status.position(), Some(Position { epoch: Epoch(4), lsn: Lsn(16) }));
        assert_eq!(status.replication[0].streaming_name(), Some("c"));
    }
}
