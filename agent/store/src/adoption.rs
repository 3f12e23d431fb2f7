//! The store's part of an adoption: Patroni's keys in either keyspace, and the registrations of prepared standbys.

use crate::backend::{Backend, StoreError, Write};
use crate::backends::etcd::read_v2_keys;
use crate::records::addresses::{self, Addresses};
use crate::records::directory::Member;
use crate::records::node;
use crate::records::snapshot::Snapshot;
use primacy_core::policy::adopt::{self, running};
use primacy_core::store::{Key, LeaseRecord, Member as MemberRecord, Record};
use primacy_core::{Epoch, Lsn, Position};
use primacy_member::settings::{Section, Settings};
use primacy_os::format;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The directory of the registrations, below the cluster's prefix.
const REGISTRATIONS: &str = "primacy/adoption/";

/// The value of `primacy/adoption/NAME`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Registration {
    /// The standby's statement.
    #[serde(flatten)]
    pub standby: running::Registration,
    /// The address of its REST API, saved here because Patroni's member key expires.
    pub api_url: String,
}

/// The cluster's keys as its previous manager has left them.
pub struct FormerKeys {
    /// The values, by their name below the cluster's prefix.
    values: BTreeMap<String, String>,
    /// Patroni's keys were read from the v2 keyspace.
    pub in_v2: bool,
}

/// The reason why [`FormerKeys`] could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The store did not answer.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The v2 keyspace did not answer.
    #[error("{0}")]
    V2(String),
}

impl FormerKeys {
    /// Reads the keys. The v2 keyspace counts only until Primacy's records exist, because nothing updates it afterwards.
    ///
    /// # Errors
    /// If the store is unreachable.
    pub async fn read(
        store: &impl Backend,
        settings: &Settings,
        snapshot: &Snapshot,
    ) -> Result<FormerKeys, ReadError> {
        let (entries, _) = store.get_all(REQUEST_TIMEOUT).await?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let named = entries.iter().filter_map(|entry| {
            Some((text(entry.key.strip_prefix(settings.prefix.as_bytes())?), text(&entry.value)))
        });
        let mut values: BTreeMap<_, _> = named.collect();
        let v2 = if adopt::cluster_exists(&snapshot.view) { Ok(None) } else { read_v2_keys(settings).await };
        let v2 = v2.map_err(ReadError::V2)?;
        let in_v2 = v2.is_some();
        if let Some(v2) = v2 {
            values.retain(|name, _| name.starts_with(REGISTRATIONS));
            values.extend(v2);
        }
        Ok(FormerKeys { values, in_v2 })
    }

    /// The value of one of Patroni's keys, unless it is absent or empty.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str).filter(|text| !text.is_empty())
    }

    fn json<T: DeserializeOwned + Default>(&self, name: &str) -> T {
        self.text(name).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    fn below<'a>(&'a self, directory: &'a str) -> impl Iterator<Item = (&'a str, &'a String)> {
        self.values.iter().filter_map(move |(key, value)| Some((key.strip_prefix(directory)?, value)))
    }

    /// The dynamic configuration.
    ///
    /// # Errors
    /// If the value is not a JSON object.
    pub fn dynamic(&self) -> serde_json::Result<Option<Section>> {
        self.text("config").map(serde_json::from_str).transpose()
    }

    /// The timelines that have ended according to Patroni's history.
    pub fn ended_timelines(&self) -> Vec<u64> {
        self.json::<Vec<Value>>("history").iter().filter_map(|entry| entry[0].as_u64()).collect()
    }

    /// The name of the last leader, if a key has it, and the last WAL position that it has published.
    pub fn last_leader(&self) -> Option<(Option<String>, Position)> {
        let history: Vec<Value> = self.json("history");
        let sync: Value = self.json("sync");
        let optime = self.json::<Value>("status")["optime"].as_u64();
        let lsn = optime.or_else(|| self.text("optime/leader")?.parse().ok())?;
        let last = history.last().cloned().unwrap_or_default();
        let timeline = last[0].as_u64().map_or(Some(1), |ended| u32::try_from(ended).ok()?.checked_add(1))?;
        let name = self.text("leader").or(sync["leader"].as_str()).or(last[4].as_str());
        Some((name.map(str::to_owned), Position { epoch: Epoch(timeline), lsn: Lsn(lsn) }))
    }

    /// The member keys, by name.
    pub fn members(&self) -> BTreeMap<String, Member> {
        let member = |(name, value): (&str, &String)| {
            (name.to_owned(), serde_json::from_str(value).unwrap_or_default())
        };
        self.below("members/").map(member).collect()
    }

    /// The prepared standbys, by name. One whose registration is invalid counts as not prepared.
    pub fn registrations(&self) -> BTreeMap<String, Registration> {
        let decode =
            |(name, value): (&str, &String)| Some((name.to_owned(), format::decode(value.as_bytes()).ok()?));
        self.below(REGISTRATIONS).filter_map(decode).collect()
    }

    /// Every member that a key names, with the URL of its REST API if that is known. Unlike member keys, the other
    /// keys do not expire when Patroni stops.
    pub fn known_members(&self) -> BTreeMap<String, Option<String>> {
        let sync: Value = self.json("sync");
        let synchronous = ["leader", "sync_standby"].into_iter().filter_map(|field| sync[field].as_str());
        let named = synchronous.flat_map(|names| names.split(',')).chain(self.text("leader"));
        let mut all: BTreeMap<_, _> = named
            .map(str::trim)
            .filter(|name| !["", "*"].contains(name))
            .map(|name| (name.to_owned(), None))
            .collect();
        let failsafe: BTreeMap<String, String> = self.json("failsafe");
        let registered = self.registrations().into_iter().map(|(name, standby)| (name, standby.api_url));
        let present = self.members().into_iter().map(|(name, member)| (name, member.api_url));
        all.extend(
            failsafe.into_iter().chain(registered).chain(present).map(|(name, url)| (name, Some(url))),
        );
        all
    }

    /// The names of the members' replication slots, which Patroni 4 lists even for members that are down.
    pub fn member_slots(&self) -> BTreeSet<String> {
        BTreeSet::deserialize(&self.json::<Value>("status")["retain_slots"]).unwrap_or_default()
    }

    /// The writes that copy a v2 cluster's history, and `dynamic` as its configuration, to the v3 keyspace.
    fn imports(&self, store: &impl Backend, dynamic: Option<&Section>) -> Vec<(String, Vec<u8>)> {
        let config = dynamic.map(|section| ("config", Value::Object(section.clone()).to_string()));
        let history = self.text("history").map(|text| ("history", text.to_owned()));
        let imported = config.into_iter().chain(history).filter(|_| self.in_v2);
        imported.map(|(name, value)| (store.paths().patroni(name), value.into_bytes())).collect()
    }

    /// Copies a v2 cluster's history, and `dynamic` as its configuration, to the v3 keyspace. Returns false, and writes
    /// nothing, if a cluster has been created since `snapshot`.
    ///
    /// # Errors
    /// If the store did not confirm the transaction.
    pub async fn import(
        &self,
        store: &impl Backend,
        snapshot: &Snapshot,
        dynamic: Option<&Section>,
    ) -> Result<bool, StoreError> {
        write(store, snapshot, [store.paths().of(&Key::Lease)], self.imports(store, dynamic), None).await
    }

    /// Takes over a running cluster in one transaction: writes `records` and the addresses of their `members`, imports the
    /// keys of a v2 cluster, and deletes the registrations. Returns false, and writes nothing, if a key that the decision
    /// depends on has changed since `snapshot`.
    ///
    /// # Errors
    /// If the store did not confirm the transaction.
    pub async fn take_over(
        &self,
        store: &impl Backend,
        snapshot: &Snapshot,
        records: &[Record],
        dynamic: Option<&Section>,
        members: &Addresses,
    ) -> Result<bool, StoreError> {
        let paths = store.paths();
        let mut puts = self.imports(store, dynamic);
        for record in records {
            puts.push((paths.of(&record.key()), node::encode(record)));
            if let Record::Member(MemberRecord { name, .. }) | Record::Lease(LeaseRecord { holder: name, .. }) =
                record
                && let Some(Some(urls)) = members.get(name.as_str())
            {
                let (name, value) = addresses::note_of(name.as_str(), urls);
                puts.push((paths.note(&name), value.to_string().into_bytes()));
            }
            if let Record::Initialize(initialize) = record {
                puts.push(super::records::patroni_keys::initialize(paths, initialize.system));
            }
        }
        // A Patroni that starts rewrites its member key.
        let members = self.known_members().into_keys();
        let members = members.flat_map(|name| [format!("members/{name}"), format!("{REGISTRATIONS}{name}")]);
        let compared =
            members.chain(["config", "leader"].map(str::to_owned)).map(|name| paths.patroni(&name));
        write(store, snapshot, compared, puts, Some(paths.patroni(REGISTRATIONS))).await
    }
}

/// Registers a prepared standby. Returns false, and writes nothing, if the cluster has been taken over or its dynamic
/// configuration has changed since `snapshot`.
///
/// # Errors
/// If the store did not confirm the transaction.
pub async fn register(
    store: &impl Backend,
    snapshot: &Snapshot,
    registration: &Registration,
) -> Result<bool, StoreError> {
    let paths = store.paths();
    let key = paths.patroni(&format!("{REGISTRATIONS}{}", registration.standby.member.name));
    // The type has text keys and plain values only, so it always has a JSON form.
    let put = (key, format::encode(registration).unwrap_or_default());
    write(store, snapshot, [paths.of(&Key::Lease), paths.patroni("config")], vec![put], None).await
}

/// Deletes all of Primacy's records and registrations, and leaves Patroni's keys. Returns false, and deletes nothing,
/// if a leader has written a heartbeat or the dynamic configuration has changed since `snapshot`.
///
/// # Errors
/// If the store did not confirm the transaction.
pub async fn delete_records(store: &impl Backend, snapshot: &Snapshot) -> Result<bool, StoreError> {
    let paths = store.paths();
    write(
        store,
        snapshot,
        [paths.of(&Key::Heartbeat), paths.patroni("config")],
        Vec::new(),
        Some(paths.note("")),
    )
    .await
}

/// Whether the records of a cluster exist.
///
/// # Errors
/// If the store is unreachable.
pub async fn is_taken_over(store: &impl Backend) -> Result<bool, StoreError> {
    Ok(store.get(store.paths().of(&Key::Lease), REQUEST_TIMEOUT).await?.is_some())
}

/// Applies `puts` and deletes the keys below `deleted`, if the written and the `compared` keys are as in `snapshot`.
async fn write(
    store: &impl Backend,
    snapshot: &Snapshot,
    compared: impl IntoIterator<Item = String>,
    puts: Vec<(String, Vec<u8>)>,
    deleted: Option<String>,
) -> Result<bool, StoreError> {
    let keys: BTreeSet<_> = compared.into_iter().chain(puts.iter().map(|(key, _)| key.clone())).collect();
    let expected = keys.into_iter().map(|key| snapshot.unchanged(key)).collect();
    let writes =
        puts.into_iter().map(|(key, value)| Write::Put(key, value)).chain(deleted.map(Write::DeletePrefix));
    store.compare_and_swap(expected, writes.collect(), REQUEST_TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestStore;
    use primacy_core::Nonce;
    use primacy_core::store::Heartbeat;

    fn keys(values: &[(&str, &str)]) -> FormerKeys {
        let values = values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        FormerKeys { values, in_v2: false }
    }

    #[test]
    fn members_are_known_after_their_keys_have_expired() {
        let known = keys(&[
            ("sync", r#"{"leader":"a","sync_standby":"b,c"}"#),
            ("failsafe", r#"{"c":"http://c:1/patroni","d":"http://d:1/patroni"}"#),
            ("members/e", "not JSON"),
        ]);
        let known = known.known_members();
        assert!(known.keys().eq(["a", "b", "c", "d", "e"]));
        assert_eq!((&known["b"], known["c"].as_deref()), (&None, Some("http://c:1/patroni")));
    }

    #[test]
    fn the_last_leader_is_known_after_its_keys_have_expired() {
        let status = ("status", r#"{"optime":900}"#);
        let history = ("history", r#"[[2,500,"","","b"]]"#);
        let at = |epoch| Position { epoch: Epoch(epoch), lsn: Lsn(900) };
        assert_eq!(keys(&[status, history]).last_leader(), Some((Some("b".to_owned()), at(3))));
        assert_eq!(keys(&[status]).last_leader(), Some((None, at(1))));
        assert_eq!(keys(&[history]).last_leader(), None);
    }

    #[tokio::test]
    async fn takeover_fails_if_patroni_has_written_since_the_decision() {
        let store = TestStore::start().await;
        let client = store.client();
        let former = keys(&[("members/b", "{}")]);
        let records = [Record::Heartbeat(Heartbeat::new(Epoch(1), Lsn(1), Nonce(1)))];
        for name in ["config", "leader", "members/b", "status"] {
            let snapshot = Snapshot::read(&client).await.expect("an answer");
            let put = vec![Write::Put(client.paths().patroni(name), "{}".into())];
            assert_eq!(client.compare_and_swap(Vec::new(), put, REQUEST_TIMEOUT).await, Ok(true));
            let written = former.take_over(&client, &snapshot, &records, None, &Addresses::new()).await;
            assert_eq!(written, Ok(name == "status"), "{name}");
        }
    }
}
