//! What is known about a cluster whose agents are stopped, or that another manager has run: its members, and how far the WAL
//! of its last leader has reached.

use crate::command::access::store_client;
use crate::command::failure::{Code, Failure};
use primacy_core::instance::Data;
use primacy_core::policy::adopt;
use primacy_core::{Position, SystemId};
use primacy_member::settings::{Address, Endpoint, Settings};
use primacy_member::status::routing::MemberUrls;
use primacy_os::{files, format};
use primacy_postgres::names::LAST_LEADER;
use primacy_store::adoption::FormerKeys;
use primacy_store::records::addresses::{self, Addresses};
use primacy_store::records::snapshot::Snapshot;
use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt as _;

/// Reads Patroni's keys.
pub(super) async fn read_keys(settings: &Settings, snapshot: &Snapshot) -> Result<FormerKeys, Failure> {
    let keys = FormerKeys::read(&store_client(settings)?, settings, snapshot).await;
    keys.map_err(|error| Failure(Code::Unreachable, format!("cannot read from the store: {error}")))
}

/// All members of which Primacy or Patroni has left a trace. Where Patroni has kept only the address of the REST API,
/// PostgreSQL is expected on that host, at this member's port.
pub(super) fn members(settings: &Settings, snapshot: &Snapshot, keys: &FormerKeys) -> Addresses {
    let known = addresses::known(settings, &snapshot.contents, &snapshot.view);
    if adopt::cluster_exists(&snapshot.view) {
        return known;
    }
    let present = keys.members();
    let own = &settings.postgres.connect;
    let with_server = |api_url: String| {
        let host = Endpoint::from_url(&api_url).map(|endpoint| endpoint.address.host);
        let server = host.filter(|host| *host != own.host).map(|host| Address { host, port: own.port });
        MemberUrls { api_url, conn_url: server.map(|at| format!("postgres://{at}/")).unwrap_or_default() }
    };
    let former = keys.known_members().into_iter().map(|(name, api_url)| {
        let urls = present.get(&name).map(|key| key.urls()).or(api_url.map(with_server));
        (name, urls)
    });
    addresses::merge(known, former.collect())
}

/// The member that has led a cluster last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastLeader {
    /// Its name, which Patroni does not always record.
    pub name: Option<String>,
    /// The cluster's system identifier.
    pub system: SystemId,
    /// The last WAL position that it has published.
    pub end: Position,
    /// It has published that position after a clean shutdown, and so has no further WAL.
    #[serde(default)]
    pub is_final: bool,
}

impl LastLeader {
    /// According to Primacy's records, or else to Patroni's keys.
    pub(super) fn in_store(snapshot: &Snapshot, keys: &FormerKeys) -> Option<LastLeader> {
        let view = &snapshot.view;
        let system = SystemId(keys.text("initialize")?.parse().ok()?);
        if !adopt::cluster_exists(view) {
            let (name, end) = keys.last_leader()?;
            return Some(LastLeader { name, system, end, is_final: false });
        }
        // The lease of a later epoch may never have been activated, and a standby cluster has no epoch of its own.
        let active = view.quorum_record.as_ref().filter(|record| record.epoch.0 > 0)?;
        let lease = view.lease.as_ref().filter(|lease| lease.epoch == active.epoch);
        let released = lease.and_then(|lease| lease.released.as_ref()?.end);
        let lsn = released.or(view.heartbeat.as_ref().map(|heartbeat| heartbeat.end))?;
        Some(LastLeader {
            name: Some(active.leader.to_string()),
            system,
            end: Position { epoch: active.epoch, lsn },
            is_final: released.is_some(),
        })
    }

    /// Its name for a message.
    pub(super) fn holder(&self) -> &str {
        self.name.as_deref().unwrap_or("the last primary")
    }

    /// The one that `primacy remove` has saved on this host.
    pub(super) fn saved(settings: &Settings) -> Option<LastLeader> {
        format::decode(&std::fs::read(settings.postgres.run_dir().join(LAST_LEADER)).ok()?).ok()
    }

    /// Saves it in the run directory, if this host has one. The file gets the directory's owner, because `remove` may run as root.
    pub(super) fn save(&self, settings: &Settings) -> anyhow::Result<()> {
        let run_dir = settings.postgres.run_dir();
        let Some(owner) = run_dir.metadata().ok().filter(|_| !settings.client_only) else { return Ok(()) };
        let path = run_dir.join(LAST_LEADER);
        files::replace(&path, &format::encode(self)?)?;
        Ok(std::os::unix::fs::lchown(path, Some(owner.uid()), None)?)
    }

    /// Deletes the saved one, once a new cluster exists.
    pub(super) fn forget(settings: &Settings) {
        let _ = std::fs::remove_file(settings.postgres.run_dir().join(LAST_LEADER));
    }

    /// Whether `data` has all WAL that this leader has published. A later timeline alone does not show that: a standby may
    /// have been promoted while the leader continued.
    pub(crate) fn is_contained_in(&self, data: &Data) -> bool {
        let ends = data.forks.range(..=data.position.epoch).map(|(_, fork)| fork).chain([&data.position]);
        ends.into_iter().any(|end| end.epoch == self.end.epoch && end.lsn >= self.end.lsn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::{Epoch, Lsn};
    use std::sync::Arc;

    #[test]
    fn reads_the_released_file() {
        use primacy_member::fixtures::{release_fixture, round_trip};
        assert!(round_trip::<LastLeader>(&release_fixture(&format!("data.run/{LAST_LEADER}"))).is_final);
    }

    #[test]
    fn a_copy_is_complete_only_if_its_history_has_the_leaders_end() {
        let at = |epoch, lsn| Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        let last = LastLeader { name: None, system: SystemId(1), end: at(2, 500), is_final: true };
        let contains = |position, third_began| {
            let forks = [(Epoch(2), at(1, 100)), (Epoch(3), at(2, third_began))].into();
            last.is_contained_in(&Data { system: SystemId(1), position, forks: Arc::new(forks) })
        };
        assert!(contains(at(2, 500), 0) && contains(at(3, 600), 500));
        assert!(!contains(at(2, 499), 500), "a lagging standby");
        assert!(!contains(at(1, 900), 500), "an earlier primary");
        assert!(!contains(at(3, 900), 400), "a standby that was promoted too early");
    }
}
