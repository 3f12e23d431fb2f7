//! A cache of Patroni's keys and the members' reports: member addresses, the leader key, the timeline history and the
//! dynamic configuration.

pub use super::member_key::{Member, POSTGRES_MAJOR_FIELD};

use super::dynamic_config::Stored;
use super::member_key::field;
use super::slot_status::SlotStatus;
use super::switchover::ScheduledSwitchover;
use crate::backend::Entry;
use crate::paths::{Meaning, Paths};
use primacy_core::Fitness;
use primacy_core::policy::clone_source;
use primacy_core::policy::sites::{CrossSite, Sites};
use primacy_core::policy::topology::{Report, Topology};
use primacy_core::store::Key;
use primacy_core::{Epoch, Name};
use primacy_member::settings::{Section, StandbyCluster, pause};
use primacy_member::status::{Notes, Shared};
use primacy_postgres::Upstream;
use serde_json::Value;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The key of the procedure below `primacy/`.
pub(crate) const PROCEDURE_NOTE: &str = "procedure";

/// How long a command that has changed the primary waits for it to enable archiving.
pub const ARCHIVER_TIMEOUT: Duration = Duration::from_secs(8);

/// The progress of a change of the leader. The receivers of the published state are notified when it changes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct LeaderChange {
    /// The epoch of this member's lease, until it accepts clients.
    pub promoting: Option<Epoch>,
    /// Whether a leader has released the lease, or has taken it but has not been activated.
    pub is_in_progress: bool,
}

/// A shared handle to the cache, which the store's watch keeps current.
#[derive(Clone, Debug, Default)]
pub struct Directory {
    contents: Shared<Contents>,
    /// Notified after each update of the contents.
    updated: watch::Sender<()>,
    /// Notified when the dynamic configuration has changed, or is first known to be absent.
    pub dynamic_changed: watch::Sender<()>,
    /// Notified when a member key has changed.
    pub member_changed: Arc<Notify>,
    /// Notified when the scheduled switchover has changed.
    pub switchover_changed: Arc<Notify>,
    /// Notified when the procedure has changed.
    pub procedure_changed: Arc<Notify>,
    /// On the leader, the slots for Patroni's `status` key. They are not read from the store.
    pub slots: watch::Sender<SlotStatus>,
    /// A change of the leader, as the node sees it.
    pub(crate) leader_change: Shared<LeaderChange>,
}

/// The cached values.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// The members whose member key exists, by name.
    pub members: BTreeMap<String, Member>,
    /// The last member key seen for each member, including members whose key has expired.
    pub last_seen: BTreeMap<String, Member>,
    /// The value of Patroni's `leader` key, and the ID of the store lease that it is attached to.
    pub leader: Option<(String, Option<i64>)>,
    /// Patroni's `history`.
    pub history: Vec<Value>,
    /// The dynamic configuration; `None` if the key is absent or not a JSON object.
    pub dynamic: Option<Stored>,
    /// The most recent dynamic configuration, kept so that the leader can restore a deleted key.
    pub last_dynamic: Option<Section>,
    /// The scheduled switchover, if any.
    pub switchover: Option<ScheduledSwitchover>,
    /// The members' reports to operators, by key below `primacy/`.
    pub notes: Notes,
    /// On Kubernetes, the numbers of the pods that the cluster's StatefulSet should have. Only the leader reads them.
    pub pod_numbers: Option<Range<u64>>,
    /// When the store last answered, in seconds since the Unix epoch.
    pub last_contact: u64,
    /// Whether the store's keys have been read at least once.
    pub is_loaded: bool,
}

impl Directory {
    /// The present contents.
    pub fn get(&self) -> Arc<Contents> {
        self.contents.get()
    }

    /// A receiver that is notified after each update of the contents.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.updated.subscribe()
    }

    /// Changes the contents, and then notifies those who wait for the change. Only tasks on the event loop's thread call this.
    pub fn update(&self, change: impl FnOnce(&mut Contents)) {
        let before = self.get();
        self.contents.update(change);
        let after = self.get();
        self.updated.send_replace(());
        if before.dynamic != after.dynamic || before.is_loaded != after.is_loaded {
            self.dynamic_changed.send_replace(());
        }
        if before.members != after.members {
            self.member_changed.notify_one();
        }
        if before.notes.get(PROCEDURE_NOTE) != after.notes.get(PROCEDURE_NOTE) {
            self.procedure_changed.notify_one();
        }
        if before.switchover != after.switchover {
            self.switchover_changed.notify_one();
        }
    }

    /// Waits, for a few seconds at most, until a backup of the new leader `name` can start.
    pub async fn wait_for_archiver(&self, name: &str) {
        let ready = async {
            while self.get().members.get(name).is_some_and(Member::awaits_archiver) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(ARCHIVER_TIMEOUT, ready).await.unwrap_or_default();
    }

    /// Records that the store has answered.
    pub(crate) fn note_contact(&self) {
        let now = primacy_member::host::clock::unix_seconds();
        if self.get().last_contact != now {
            self.contents.update(|contents| contents.last_contact = now);
        }
    }
}

impl Contents {
    /// The member that Patroni's `leader` key names.
    pub fn leader_name(&self) -> Option<&str> {
        self.leader.as_ref().map(|(name, _)| name.as_str())
    }

    /// The stored dynamic configuration.
    pub fn section(&self) -> Option<&Section> {
        self.dynamic.as_ref().map(|stored| &stored.section)
    }

    /// Whether the stored dynamic configuration turns maintenance mode on.
    pub fn is_paused(&self) -> bool {
        self.section().and_then(pause::details).is_some()
    }

    /// The `standby_cluster` section of the stored dynamic configuration.
    ///
    /// # Errors
    /// If that section is invalid.
    pub fn standby_cluster(&self) -> Result<Option<StandbyCluster>, String> {
        StandbyCluster::parse(self.section().and_then(|it| it.get("standby_cluster")).unwrap_or(&Value::Null))
    }

    /// Replaces the cache with the result of a read of all the cluster's keys.
    pub(crate) fn replace_all(&mut self, paths: &Paths, entries: &[Entry]) {
        self.members.clear();
        self.leader = None;
        self.history.clear();
        self.switchover = None;
        self.notes.clear();
        self.dynamic = None;
        self.is_loaded = true;
        for entry in entries {
            self.update(&paths.meaning(&entry.key), entry);
        }
    }

    /// Records that a key was written.
    pub(crate) fn update(&mut self, meaning: &Meaning, entry: &Entry) {
        match meaning {
            Meaning::Member(name) => self.update_member(name, &entry.value),
            Meaning::History => self.update_history(&entry.value),
            Meaning::Dynamic => self.update_dynamic(Stored::decode(entry)),
            Meaning::ScheduledSwitchover => {
                self.switchover = ScheduledSwitchover::decode(&entry.value, entry.revision);
            }
            Meaning::Note(name) => self.update_note(name, &entry.value),
            Meaning::Record(Key::Leader) => {
                self.leader = Some((String::from_utf8_lossy(&entry.value).into_owned(), entry.lease));
            }
            Meaning::Record(_) | Meaning::Initialized | Meaning::Other => {}
        }
    }

    /// Records that a key was deleted or has expired.
    pub(crate) fn remove(&mut self, meaning: &Meaning) {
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
                self.last_seen.insert(name.to_owned(), member.clone());
                self.members.insert(name.to_owned(), member);
            }
            Err(_) => drop(self.members.remove(name)),
        }
    }

    /// A member other than `me` that has a database and needs an operator. It still counts after its key has expired,
    /// because the operator stops its agent for the remedy.
    pub fn waiting_with_data(&self, me: &Name) -> Option<&str> {
        let mut others = self.last_seen.iter().filter(|(name, _)| *name != me.as_str());
        others.find(|(_, member)| member.is_set(field::WAITS_WITH_DATA)).map(|(name, _)| name.as_str())
    }

    /// The standby that `me` should clone in `epoch`, with its address; `None` to clone the primary. The member that
    /// `me` will stream from is preferred, and then the site of `me`.
    pub fn clone_source(&self, me: &Name, epoch: Epoch) -> Option<(String, Upstream)> {
        let standbys: Vec<_> =
            self.members.iter().filter_map(|(name, member)| member.as_standby(name)).collect();
        let named = self.members.get(me.as_str()).and_then(|own| own.as_report().replicate_from);
        let upstream =
            standbys.iter().find(|standby| named.as_ref().is_some_and(|it| it.as_str() == standby.name));
        let choose = |among: &[_]| clone_source::choose(me.as_str(), epoch, among);
        let site = |(name, member): (&String, &Member)| {
            Some((name.as_str().into(), member.get(field::SITE).known()?))
        };
        let sites = Sites::new(CrossSite::Any, self.members.iter().filter_map(site).collect());
        let leader = self.leader_name().unwrap_or_default();
        let is_damaged = self.members.get(leader).is_some_and(|key| key.fitness() == Fitness::CorruptPages);
        let instead = || clone_source::choose_instead_of_leader(me.as_str(), epoch, &standbys);
        let name = choose(upstream.copied().as_slice())
            .or_else(|| clone_source::choose_by_site(me.as_str(), epoch, &standbys, &sites, leader))
            .or_else(|| if is_damaged { instead() } else { None })?;
        Some((name.to_owned(), self.members.get(name)?.upstream()?))
    }

    /// What the running members report about their place in the replication tree.
    pub fn reports(&self) -> BTreeMap<Name, Report> {
        self.members.iter().map(|(name, member)| (name.as_str().into(), member.as_report())).collect()
    }

    /// The replication tree below `leader` in `epoch`.
    pub fn topology(&self, leader: &Name, epoch: Epoch) -> Topology {
        Topology::new(leader.clone(), epoch, self.reports())
    }

    /// Records a member's report. An invalid value counts as absent, except that of the procedure.
    pub fn update_note(&mut self, name: &str, value: &[u8]) {
        if name == PROCEDURE_NOTE {
            let record = primacy_os::format::decode(value).unwrap_or(Value::Null);
            self.notes.insert(name.to_owned(), record);
            return;
        }
        match serde_json::from_slice(value) {
            Ok(value) => drop(self.notes.insert(name.to_owned(), value)),
            Err(_) => drop(self.notes.remove(name)),
        }
    }

    /// Records the dynamic configuration.
    pub(crate) fn update_dynamic(&mut self, stored: Option<Stored>) {
        if let Some(stored) = &stored {
            self.last_dynamic = Some(stored.section.clone());
        }
        self.dynamic = stored;
    }

    /// Keeps the newest entries of `history`, as many as `max_timelines_history` allows.
    pub fn truncate_history(&self, mut history: Vec<Value>) -> Vec<Value> {
        let most = self.section().and_then(|section| section.get("max_timelines_history")?.as_u64());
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
    use primacy_member::settings::Address;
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
            let member = Member { conn_url: url.to_owned(), ..Member::default() };
            let expected = expected.map(|(host, port)| Address { host: host.to_owned(), port });
            assert_eq!(member.address(), expected, "{url}");
        }
    }
}
