//! A cache of Patroni's keys and the members' reports: member addresses, the leader key, the timeline history and the
//! dynamic configuration.

use super::backend::Entry;
use super::dynamic_config::Stored;
use super::paths::{Meaning, Paths};
use super::slot_status::SlotStatus;
use super::switchover::ScheduledSwitchover;
use crate::config::{Endpoint, Section, tags};
use crate::status::Notes;
use crate::status::routing::MemberUrls;
use crate::status::upstream::{DELAYED_FIELD, ERROR_FIELD, Following, UPSTREAM_FIELD};
use primacy_core::policy::clone_source::{self, Standby};
use primacy_core::policy::topology::{Report, Topology};
use primacy_core::store::Key;
use primacy_core::{Epoch, Lsn, Name};
use primacy_postgres::Upstream;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, watch};

/// A shared handle to the cache, which the store's watch keeps current.
#[derive(Clone, Debug, Default)]
pub struct Directory(Arc<Mutex<Contents>>);

/// The cached values.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// The members whose member key exists, by name.
    pub members: BTreeMap<String, Member>,
    /// Notified when a member key is written.
    pub member_changed: Arc<Notify>,
    /// The last member key seen for each member, including members whose key has expired.
    pub last_seen: BTreeMap<String, Member>,
    /// The value of Patroni's `leader` key, and the ID of the store lease that it is attached to.
    pub leader: Option<(String, Option<i64>)>,
    /// Patroni's `history`.
    pub history: Vec<Value>,
    /// The dynamic configuration; `None` if the key is absent or not a JSON object. Subscribe to wait for
    /// changes.
    pub dynamic: watch::Sender<Option<Stored>>,
    /// The most recent dynamic configuration, kept so that the leader can restore a deleted key.
    pub last_dynamic: Option<Section>,
    /// The scheduled switchover, if any.
    pub switchover: Option<ScheduledSwitchover>,
    /// Notified when a switchover is scheduled.
    pub switchover_changed: Arc<Notify>,
    /// The members' reports to operators, by key below `primacy/`.
    pub notes: Notes,
    /// On the leader, the slots for Patroni's `status` key. They are not read from the store.
    pub slots: watch::Sender<SlotStatus>,
    /// The highest timeline that this member has found in the archive. It is not read from the store.
    pub archived_timeline: primacy_core::Epoch,
    /// `demote-cluster` was run while this member was stopped, and `dynamic` does not show that yet.
    pub demotion_pending: bool,
    /// The addresses from which the other members connect. They are known without the store and without DNS.
    pub member_addresses: std::collections::BTreeSet<std::net::IpAddr>,
    /// When the store last answered, in seconds since the Unix epoch.
    pub last_contact: u64,
}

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
    /// All other fields, including those that this release does not know.
    #[serde(flatten)]
    pub more: serde_json::Map<String, Value>,
}

impl Member {
    /// The host and port of the member's PostgreSQL.
    pub fn address(&self) -> Option<(String, u16)> {
        host_and_port(&self.conn_url)
    }

    /// The member's addresses as published.
    pub fn urls(&self) -> MemberUrls {
        MemberUrls { api_url: self.api_url.clone(), conn_url: self.conn_url.clone() }
    }

    /// The endpoint of the member's REST API.
    pub fn api_endpoint(&self) -> Option<Endpoint> {
        Endpoint::from_url(&self.api_url)
    }

    /// The host and port of the member's REST API.
    pub fn agent_address(&self) -> Option<(String, u16)> {
        host_and_port(&self.api_url)
    }

    /// The host of the member's agent.
    pub fn host(&self) -> Option<String> {
        Some(self.agent_address()?.0)
    }

    /// A numeric field of [`more`](Self::more).
    pub fn number(&self, field: &str) -> Option<u64> {
        self.more.get(field).and_then(Value::as_u64)
    }

    /// A string field of [`more`](Self::more).
    pub fn text(&self, field: &str) -> Option<&str> {
        self.more.get(field).and_then(Value::as_str)
    }

    /// The member's place in the replication tree.
    pub fn as_report(&self) -> Report {
        let tag = |name: &str| self.more.get("tags").map_or(&Value::Null, |tags| &tags[name]);
        let mut report = Report::default();
        report.replicate_from = tags::member_name(tag("replicatefrom"));
        // The only error of a member with this tag is a missing `restore_command`, which makes it stream.
        report.no_stream = tags::is_true(tag("nostream")) && !self.more.contains_key(ERROR_FIELD);
        report.delayed = self.more.contains_key(DELAYED_FIELD);
        report.end = Lsn(self.number("xlog_location").unwrap_or_default());
        if let Some(Ok(following)) = self.more.get(UPSTREAM_FIELD).map(Following::deserialize) {
            (report.epoch, report.data_dir) = (Some(following.epoch), following.data_dir);
            report.upstream = following.upstream();
            report.receiving = following.is_receiving(self.text("replication_state"));
        }
        report
    }

    /// The member's replication state for the choice of a clone source; `None` if the key lacks part of it.
    fn as_standby<'a>(&self, name: &'a str) -> Option<Standby<'a>> {
        Some(Standby {
            name,
            offers_clone: self.more.get("tags").is_some_and(|tags| tags::is_true(&tags["clonefrom"])),
            streaming: self.text("replication_state") == Some("streaming"),
            timeline: Epoch(self.number("timeline")?.try_into().ok()?),
            received: Lsn(self.number("xlog_location")?),
            replayed: Lsn(self.number("replay_lsn")?),
        })
    }
}

fn host_and_port(url: &str) -> Option<(String, u16)> {
    Endpoint::from_url(url).map(|endpoint| (endpoint.address.host, endpoint.address.port))
}

impl Directory {
    /// Locks the cache. The guard must not be held across an `await`.
    pub fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Contents {
    /// Replaces the cache with the result of a read of all the cluster's keys.
    pub(super) fn replace_all(&mut self, paths: &Paths, entries: &[Entry]) {
        self.members.clear();
        self.leader = None;
        self.history.clear();
        self.switchover = None;
        self.notes.clear();
        // Clear the dynamic configuration only if its key is absent. Clearing it and setting it again would
        // notify subscribers although nothing has changed.
        if entries.iter().all(|entry| paths.meaning(&entry.key) != Meaning::Dynamic) {
            self.update_dynamic(None);
        }
        for entry in entries {
            self.update(&paths.meaning(&entry.key), entry);
        }
    }

    /// Records that a key was written.
    pub(super) fn update(&mut self, meaning: &Meaning, entry: &Entry) {
        match meaning {
            Meaning::Member(name) => self.update_member(name, &entry.value),
            Meaning::History => self.update_history(&entry.value),
            Meaning::Dynamic => self.update_dynamic(Stored::decode(entry)),
            Meaning::ScheduledSwitchover => {
                self.switchover = ScheduledSwitchover::decode(&entry.value, entry.revision);
                self.switchover_changed.notify_one();
            }
            Meaning::Note(name) => self.update_note(name, &entry.value),
            Meaning::Record(Key::Leader) => {
                self.leader = Some((String::from_utf8_lossy(&entry.value).into_owned(), entry.lease));
            }
            Meaning::Record(_) | Meaning::Initialized | Meaning::Other => {}
        }
    }

    /// Records that a key was deleted or has expired.
    pub(super) fn remove(&mut self, meaning: &Meaning) {
        match meaning {
            Meaning::Member(name) => drop(self.members.remove(name)),
            Meaning::History => self.history.clear(),
            Meaning::Dynamic => self.update_dynamic(None),
            Meaning::ScheduledSwitchover => self.switchover = None,
            Meaning::Note(name) => drop(self.notes.remove(name)),
            Meaning::Record(Key::Leader) => self.leader = None,
            Meaning::Record(_) | Meaning::Initialized | Meaning::Other => {}
        }
    }

    /// Records the value of a member key. An invalid value counts as absent.
    pub fn update_member(&mut self, name: &str, value: &[u8]) {
        match serde_json::from_slice::<Member>(value) {
            Ok(member) => {
                self.member_changed.notify_one();
                self.last_seen.insert(name.to_owned(), member.clone());
                self.members.insert(name.to_owned(), member);
            }
            Err(_) => drop(self.members.remove(name)),
        }
    }

    /// The standby that `me` should clone in `epoch`, with its address; `None` to clone the primary. The member that
    /// `me` will stream from is preferred.
    pub fn clone_source(&self, me: &Name, epoch: Epoch) -> Option<(String, Upstream)> {
        let standbys: Vec<_> =
            self.members.iter().filter_map(|(name, member)| member.as_standby(name)).collect();
        let named = self.members.get(me.as_str()).and_then(|own| own.as_report().replicate_from);
        let upstream =
            standbys.iter().find(|standby| named.as_ref().is_some_and(|it| it.as_str() == standby.name));
        let choose = |among: &[_]| clone_source::choose(me.as_str(), epoch, among);
        let name = choose(upstream.copied().as_slice()).or_else(|| choose(&standbys))?;
        let (host, port) = self.members.get(name)?.address()?;
        Some((name.to_owned(), Upstream { host, port }))
    }

    /// What the running members report about their place in the replication tree.
    pub fn reports(&self) -> BTreeMap<Name, Report> {
        self.members.iter().map(|(name, member)| (name.as_str().into(), member.as_report())).collect()
    }

    /// The replication tree below `leader` in `epoch`.
    pub fn topology(&self, leader: &Name, epoch: Epoch) -> Topology {
        Topology::new(leader.clone(), epoch, self.reports())
    }

    /// Records a member's report. An invalid value counts as absent.
    pub fn update_note(&mut self, name: &str, value: &[u8]) {
        match serde_json::from_slice(value) {
            Ok(value) => drop(self.notes.insert(name.to_owned(), value)),
            Err(_) => drop(self.notes.remove(name)),
        }
    }

    /// Records the dynamic configuration, and notifies subscribers if it has changed.
    pub(super) fn update_dynamic(&mut self, stored: Option<Stored>) {
        if let Some(stored) = &stored {
            self.last_dynamic = Some(stored.section.clone());
        }
        self.dynamic.send_if_modified(|known| {
            let changed = *known != stored;
            *known = stored;
            changed
        });
    }

    /// Keeps the newest entries of `history`, as many as `max_timelines_history` allows.
    pub fn truncate_history(&self, mut history: Vec<Value>) -> Vec<Value> {
        let most = self
            .dynamic
            .borrow()
            .as_ref()
            .and_then(|stored| stored.section.get("max_timelines_history")?.as_u64());
        let most = most.and_then(|most| usize::try_from(most).ok()).filter(|most| *most > 0);
        history.split_off(most.map_or(0, |most| history.len().saturating_sub(most)))
    }

    /// Records the value of Patroni's `history` key. An invalid value counts as empty.
    pub fn update_history(&mut self, value: &[u8]) {
        self.history = serde_json::from_slice(value).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn clone_source_is_read_from_member_keys() {
        let mut contents = Contents::default();
        let key = |name: &str, offers: bool, state: &str, timeline: u32| {
            json!({"conn_url": format!("postgres://{name}:1/x"), "replication_state": state, "timeline": timeline,
                "tags": {"clonefrom": offers},
                "xlog_location": 9 << 20, "replay_lsn": 8 << 20})
            .to_string()
        };
        for (name, offers, state, timeline) in [
            ("a", true, "", 3),
            ("b", false, "streaming", 3),
            ("c", true, "streaming", 2),
            ("me", true, "streaming", 3),
        ] {
            contents.update_member(name, key(name, offers, state, timeline).as_bytes());
        }
        let source =
            |contents: &Contents| contents.clone_source(&"me".into(), Epoch(3)).map(|(name, _)| name);
        assert_eq!(source(&contents), None);
        let late = key("e", true, "streaming", 3).replace("9437184", "94371840");
        contents.update_member("e", late.as_bytes());
        assert_eq!(source(&contents), None, "its replay lags");
        contents.update_member("d", key("d", true, "streaming", 3).as_bytes());
        assert_eq!(source(&contents).as_deref(), Some("d"));
        for name in ["f", "d"] {
            let quoted = key(name, true, "streaming", 3).replace("true", "\"true\"");
            contents.update_member(name, quoted.as_bytes());
        }
        for name in ["f", "d"] {
            contents.update_member("me", json!({"tags": {"replicatefrom": name}}).to_string().as_bytes());
            assert_eq!(source(&contents).as_deref(), Some(name), "its upstream, whose tag is a string");
        }
    }

    #[test]
    fn parses_addresses_from_urls() {
        let cases = [
            ("postgres://127.0.0.1:5391/postgres", Some(("127.0.0.1", 5391))),
            ("postgres://u:p@[::1]:5432/postgres?x=y", Some(("::1", 5432))),
            ("http://a:8008", Some(("a", 8008))),
            ("a:1", None),
            ("http://a/patroni", None),
        ];
        for (url, expected) in cases {
            assert_eq!(host_and_port(url), expected.map(|(host, port)| (host.to_owned(), port)), "{url}");
        }
    }
}
