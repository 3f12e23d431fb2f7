//! A [member key](Member), and its typed fields. The publisher and all readers name a field by its constant in
//! [`field`].
//!
//! Keys come from agents of other releases and from Patroni, so each field is parsed by itself, and a reader
//! is told whether it is absent or unreadable.

use primacy_core::policy::clone_source::Standby;
use primacy_core::policy::disk_space::Level;
use primacy_core::policy::topology::Report;
use primacy_core::{Fitness, Name};
use primacy_member::settings::{Address, Endpoint, Section, tags};
use primacy_member::status::routing::MemberUrls;
use primacy_postgres::Upstream;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::marker::PhantomData;

/// The field with the major version of a running PostgreSQL, by which a member without data chooses its programs.
pub const POSTGRES_MAJOR_FIELD: &str = "postgres_major";

/// The value of a member key, in Patroni's format.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    /// `postgres://HOST:PORT/DATABASE`
    pub conn_url: String,
    /// `http://HOST:PORT/patroni`
    pub api_url: String,
    /// `running`, `stopped` and so on.
    pub state: String,
    /// `primary`, `replica`, `uninitialized`.
    pub role: String,
    /// All other fields, including those that this release does not know. Read them with [`get`](Self::get).
    #[serde(flatten)]
    pub more: serde_json::Map<String, Value>,
}

impl Member {
    /// The host and port of the member's PostgreSQL.
    pub fn address(&self) -> Option<Address> {
        Some(Endpoint::from_url(&self.conn_url)?.address)
    }

    /// Its PostgreSQL as a source of data and WAL.
    pub fn upstream(&self) -> Option<Upstream> {
        self.address().map(|Address { host, port }| Upstream { host, port })
    }

    /// The member's addresses as published.
    pub fn urls(&self) -> MemberUrls {
        MemberUrls { api_url: self.api_url.clone(), conn_url: self.conn_url.clone() }
    }

    /// The endpoint of the member's REST API.
    pub fn api_endpoint(&self) -> Option<Endpoint> {
        Endpoint::from_url(&self.api_url)
    }

    /// A numeric field of [`more`](Self::more).
    pub fn number(&self, field: &str) -> Option<u64> {
        self.more.get(field).and_then(Value::as_u64)
    }

    /// A string field of [`more`](Self::more).
    pub fn text(&self, field: &str) -> Option<&str> {
        self.more.get(field).and_then(Value::as_str)
    }

    /// Whether this new leader is about to enable archiving. Backup tools refuse a server whose `archive_command` is still empty.
    pub fn awaits_archiver(&self) -> bool {
        let has_role = ["primary", "standby_leader"].contains(&self.role.as_str());
        let archive = self.get(field::ARCHIVE).known();
        let is_failing = archive.is_some_and(|archive| archive.error.is_some() && archive.failures > 0);
        !has_role || (self.is_set(field::ARCHIVER_HELD) && !is_failing)
    }

    /// The member's place in the replication tree.
    pub fn as_report(&self) -> Report {
        let tags = self.tags();
        let mut report = Report {
            replicate_from: tags.replicate_from(),
            // The only error of a member with this tag is a missing `restore_command`, which makes it stream.
            no_stream: tags.forbid_streaming() && self.get(field::TOPOLOGY_ERROR).is_absent(),
            delayed: self.is_set(field::DELAYED_REPLAY),
            end: self.get(field::XLOG_LOCATION).known().unwrap_or_default(),
            ..Report::default()
        };
        if let Some(following) = self.get(field::UPSTREAM).known() {
            report.epoch = Some(following.epoch);
            report.data_dir = following.data_dir;
            report.upstream = following.upstream();
            report.receiving = following.is_receiving(self.get(field::REPLICATION_STATE).known().as_deref());
        }
        report
    }

    /// The member's replication state for the choice of a clone source; `None` if the key lacks part of it.
    pub(crate) fn as_standby<'a>(&self, name: &'a str) -> Option<Standby<'a>> {
        Some(Standby {
            name,
            offers_clone: self.tags().offer_clone(),
            fitness: self.fitness(),
            streaming: self.is_streaming(),
            timeline: self.get(field::TIMELINE).known()?,
            received: self.get(field::XLOG_LOCATION).known()?,
            replayed: self.get(field::REPLAY_LSN).known()?,
        })
    }
}

/// A field of the member key, whose value has the type `T`.
pub struct Field<T> {
    name: &'static str,
    value: PhantomData<fn() -> T>,
}

impl<T> Field<T> {
    const fn new(name: &'static str) -> Field<T> {
        Field { name, value: PhantomData }
    }

    /// Its name in the JSON object.
    pub const fn name(&self) -> &'static str {
        self.name
    }
}

/// What a member key says about a field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reading<T> {
    /// The key lacks the field. Each constant in [`field`] says what that means.
    Absent,
    /// The value is of a later release, or damaged.
    Unreadable,
    /// The member has published this value.
    Known(T),
}

impl<T> Reading<T> {
    /// The value, for a reader that treats an absent and an unreadable one as unknown.
    pub fn known(self) -> Option<T> {
        match self {
            Reading::Known(value) => Some(value),
            Reading::Absent | Reading::Unreadable => None,
        }
    }

    /// Whether the key lacks the field.
    pub fn is_absent(&self) -> bool {
        matches!(self, Reading::Absent)
    }
}

impl Member {
    /// Reads a field.
    pub fn get<T: DeserializeOwned>(&self, field: Field<T>) -> Reading<T> {
        match self.more.get(field.name) {
            None | Some(Value::Null) => Reading::Absent,
            Some(value) => T::deserialize(value).map_or(Reading::Unreadable, Reading::Known),
        }
    }

    /// Whether a flag is set. Flags are published only while they are true, so an unreadable one counts as
    /// set.
    pub fn is_set(&self, flag: Field<bool>) -> bool {
        match self.get(flag) {
            Reading::Absent => false,
            Reading::Unreadable => true,
            Reading::Known(is_set) => is_set,
        }
    }

    /// Sets a field. `None` changes nothing.
    pub fn set<T: Serialize>(&mut self, field: Field<T>, value: Option<T>) {
        if let Some(value) = value {
            self.more.insert(field.name.to_owned(), json!(value));
        }
    }

    /// Publishes a flag if it is true.
    pub fn set_flag(&mut self, flag: Field<bool>, is_set: bool) {
        self.set(flag, is_set.then_some(true));
    }

    /// The member's tags; none if they are absent or unreadable.
    pub fn tags(&self) -> Tags {
        self.get(field::TAGS).known().unwrap_or_default()
    }

    /// Whether the member is a standby that streams WAL.
    pub fn is_streaming(&self) -> bool {
        self.get(field::REPLICATION_STATE).known().is_some_and(|state| state == "streaming")
    }

    /// Whether the member's server answers correctly.
    pub fn fitness(&self) -> Fitness {
        self.get(field::FITNESS).known().unwrap_or_default()
    }

    /// The level of the member's free space. An unreadable one counts as tight.
    pub fn disk_level(&self) -> Level {
        primacy_member::status::disk::published_level(self.more.get(field::DISK.name))
    }
}

/// A member's tags. Their values are as the operator has written them, so a flag can be a string.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Tags(pub Section);

impl Tags {
    /// Whether the member is never promoted.
    pub fn forbid_failover(&self) -> bool {
        tags::forbids_failover(&Value::Object(self.0.clone()))
    }

    pub(crate) fn offer_clone(&self) -> bool {
        self.0.get("clonefrom").is_some_and(tags::is_true)
    }

    /// Whether the member only restores from the archive.
    pub fn forbid_streaming(&self) -> bool {
        self.0.get("nostream").is_some_and(tags::is_true)
    }

    pub(crate) fn replicate_from(&self) -> Option<Name> {
        self.0.get("replicatefrom").and_then(tags::member_name)
    }
}

/// The fields beyond `conn_url`, `api_url`, `state` and `role`.
pub mod field {
    use super::{Field, POSTGRES_MAJOR_FIELD, Tags};
    use primacy_core::policy::disk_space::Level;
    use primacy_core::policy::slots::logical::SlotHealth;
    use primacy_core::{Epoch, Fitness, Lsn};
    use primacy_member::host::secret::BEARER_DIGEST_FIELD;
    use primacy_member::settings::Section;
    use primacy_member::status::SOURCE_ADDRESSES_FIELD;
    use primacy_member::status::archive::{ArchiveStatus, HELD_FIELD, PROMOTED_SITE_FIELD, PromotedSite};
    use primacy_member::status::disk::LEVEL_FIELD;
    use primacy_member::status::progress::ProgressReport;
    use primacy_member::status::restart::ScheduledRestart;
    use primacy_member::status::upstream::{
        DELAYED_FIELD, ERROR_FIELD, Following, UPSTREAM_FIELD, WATCHES_STREAMS_FIELD,
    };
    use std::collections::{BTreeMap, BTreeSet};
    use std::net::IpAddr;

    // The agent and its configuration

    /// The Patroni release that the agent reports.
    pub const VERSION: Field<String> = Field::new("version");
    /// The URL of a connection pooler in front of this member, if one is configured.
    pub const PROXY_URL: Field<String> = Field::new("proxy_url");
    /// The digest of the token with which the member calls other members. Absent without a token.
    pub const BEARER_DIGEST: Field<String> = Field::new(BEARER_DIGEST_FIELD);
    /// The addresses from which the member connects. Absent until it knows one.
    pub const SOURCE_ADDRESSES: Field<BTreeSet<IpAddr>> = Field::new(SOURCE_ADDRESSES_FIELD);
    /// Absent without a site.
    pub const SITE: Field<String> = Field::new("site");
    /// Absent without tags.
    pub const TAGS: Field<Tags> = Field::new("tags");
    /// The agent takes part in procedures.
    pub(crate) const PROCEDURES: Field<bool> = Field::new("procedures");
    /// The agent verifies a major upgrade, and can delete the old directory.
    pub(crate) const VERIFIES_UPGRADES: Field<bool> = Field::new("verifies_upgrades");
    /// The agent detects silent standbys, and its own standby replies often enough for that.
    pub(crate) const WATCHES_STREAMS: Field<bool> = Field::new(WATCHES_STREAMS_FIELD);
    /// The number of PgBouncer instances that the agent can pause and repoint.
    pub const PGBOUNCERS: Field<usize> = Field::new("pgbouncers");

    // The member's state

    /// The agent has seen that maintenance mode is on.
    pub const PAUSE: Field<bool> = Field::new("pause");
    /// Why the member needs an operator, if it does.
    pub const NEEDS_OPERATOR: Field<String> = Field::new("needs_operator");
    /// The primary's commits wait for no standby, although a synchronous mode is configured.
    pub const COMMITS_ALONE: Field<bool> = Field::new("commits_alone");
    /// The member has a database, and needs an operator.
    pub const WAITS_WITH_DATA: Field<bool> = Field::new("waits_with_data");
    /// What the member waits for on its own host, if anything.
    pub const WAITS: Field<String> = Field::new("waits");
    /// The clone, rewind or recovery in progress, if any.
    pub const PROGRESS: Field<ProgressReport> = Field::new("progress");
    /// Absent while the free space is ample.
    pub const DISK: Field<Level> = Field::new(LEVEL_FIELD);
    /// `weak` while fencing is degraded.
    pub const GUARD: Field<String> = Field::new("guard");
    /// Absent while the member is fit.
    pub const FITNESS: Field<Fitness> = Field::new("unfit");
    /// The standby gets no reads, because it is not known to be recent.
    pub const STALE: Field<bool> = Field::new("stale");
    /// The mismatches of locales and libraries with which a leader last served clients. Absent until the member knows them.
    pub const ACCEPTED_MISMATCHES: Field<BTreeSet<String>> = Field::new("accepted_mismatches");
    /// For a standby with other collation versions: an estimate of the seconds for which it would keep clients out as the primary.
    pub const REBUILD_SECONDS: Field<u64> = Field::new("rebuild_seconds");
    /// A parameter needs a restart.
    pub const PENDING_RESTART: Field<bool> = Field::new("pending_restart");
    /// Those parameters, with their old and new values. Also absent while the agent does not know them.
    pub const PENDING_RESTART_REASON: Field<Section> = Field::new("pending_restart_reason");
    /// Absent unless a restart is scheduled.
    pub const SCHEDULED_RESTART: Field<ScheduledRestart> = Field::new("scheduled_restart");

    // PostgreSQL. These are unknown while it is stopped.

    /// The major version, by which a member without data chooses its programs.
    pub const POSTGRES_MAJOR: Field<String> = Field::new(POSTGRES_MAJOR_FIELD);
    /// The timeline of the end of the WAL.
    pub const TIMELINE: Field<Epoch> = Field::new("timeline");
    /// The end of the WAL.
    pub const XLOG_LOCATION: Field<Lsn> = Field::new("xlog_location");
    /// The end of the WAL that a standby has received.
    pub const RECEIVE_LSN: Field<Lsn> = Field::new("receive_lsn");
    /// The end of the WAL that a standby has replayed.
    pub const REPLAY_LSN: Field<Lsn> = Field::new("replay_lsn");
    /// The health of each logical slot that has been examined.
    pub const LOGICAL_SLOTS: Field<BTreeMap<String, SlotHealth>> = Field::new("logical_slots");
    /// The slots that the standbys copy although the configuration does not name them. Absent if there are none.
    pub const UNLISTED_SLOTS: Field<BTreeSet<String>> = Field::new("unlisted_slots");
    /// The primary has found unlogged tables.
    pub const HAS_UNLOGGED_TABLES: Field<bool> = Field::new("has_unlogged_tables");

    // Replication

    /// `streaming` or `in archive recovery`. Absent while the member receives no WAL.
    pub const REPLICATION_STATE: Field<String> = Field::new("replication_state");
    /// Absent unless the member follows a leader.
    pub const UPSTREAM: Field<Following> = Field::new(UPSTREAM_FIELD);
    /// The standby has a `recovery_min_apply_delay`.
    pub const DELAYED_REPLAY: Field<bool> = Field::new(DELAYED_FIELD);
    /// Why a `replicatefrom` or `nostream` tag is not obeyed, if it is not.
    pub const TOPOLOGY_ERROR: Field<String> = Field::new(ERROR_FIELD);
    /// The standby leader has found that its upstream does not continue its WAL. Its absence proves nothing:
    /// the leader may not have reached the upstream.
    pub const DIVERGED: Field<bool> = Field::new("diverged");

    // The WAL archive

    /// Absent while `archive_mode` is off, and until the agent has examined the WAL files.
    pub const ARCHIVE: Field<ArchiveStatus> = Field::new("archive");
    /// The `archive_command` of this new primary is still empty.
    pub const ARCHIVER_HELD: Field<bool> = Field::new(HELD_FIELD);
    /// The promoted site to which this primary is about to give way, if any.
    pub const PROMOTED_SITE: Field<PromotedSite> = Field::new(PROMOTED_SITE_FIELD);

    // These are only in the keys that a command builds from the members' answers, when the store is
    // unreachable.

    /// The member is a synchronous standby.
    pub const SYNC_STANDBY: Field<bool> = Field::new("sync_standby");
    /// The member is a quorum standby.
    pub const QUORUM_STANDBY: Field<bool> = Field::new("quorum_standby");
    /// The member leads in failsafe mode.
    pub const FAILSAFE_MODE_IS_ACTIVE: Field<bool> = Field::new("failsafe_mode_is_active");
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::Lsn;

    fn key(fields: Value) -> Member {
        serde_json::from_value(fields).expect("an object is a member key")
    }

    #[test]
    fn an_unreadable_field_differs_from_an_absent_one_and_spoils_no_other() {
        let key =
            key(json!({"archive": {"error": 5}, "xlog_location": 7, "replay_lsn": null, "pgbouncers": 0}));
        assert_eq!(key.get(field::ARCHIVE), Reading::Unreadable);
        assert_eq!(key.get(field::XLOG_LOCATION), Reading::Known(Lsn(7)));
        assert_eq!(key.get(field::REPLAY_LSN), Reading::Absent);
        assert_eq!(key.get(field::RECEIVE_LSN), Reading::Absent);
        assert_eq!(key.get(field::PGBOUNCERS), Reading::Known(0));
    }

    #[test]
    fn a_flag_is_read_by_its_value() {
        let has_diverged = |fields| key(fields).is_set(field::DIVERGED);
        assert!(has_diverged(json!({"diverged": true})));
        assert!(has_diverged(json!({"diverged": {"at": 5}})));
        assert!(!has_diverged(json!({"diverged": false})));
        assert!(!has_diverged(json!({})));
    }
}
