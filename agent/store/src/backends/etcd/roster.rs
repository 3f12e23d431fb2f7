//! `members.json`: the members of a managed etcd cluster as this host last saw them.
//!
//! `etcd3.hosts` lists only the members that existed when the host joined. With this file, the agent and commands reach
//! the current ones while the local member is down. A copy outside etcd's directory supplies their addresses if that is lost.

use crate::records::addresses;
use crate::records::directory::Contents;
use primacy_core::store::View;
use primacy_etcd::Endpoint;
use primacy_member::settings::{Address, Settings};
use primacy_os::{files, format};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The name of the file in `primacy.etcd.data_dir`.
pub const FILE: &str = "members.json";

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    pub cluster_id: u64,
    /// The member to which the local data belongs.
    pub member_id: Option<u64>,
    /// Whether that member has had a vote, and only an operator can have removed it.
    pub was_voter: bool,
    /// Whether that member has joined as the second, and the cluster has not had three voters since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_provisional: bool,
    pub members: Vec<RosterEntry>,
    /// Set on the host that has run `primacy etcd recover`, until its cluster has three voters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered: Option<Recovered>,
}

/// The origin of a recovered cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovered {
    /// The IDs of the clusters that it replaces.
    pub replaces: Vec<u64>,
    /// The names of their members, by client address.
    pub former: BTreeMap<String, String>,
    /// Whether an agent has started the recovered cluster.
    pub has_started: bool,
    /// The ID of a cluster that was found running beside it. The local etcd then stays stopped.
    pub rival: Option<u64>,
}

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterEntry {
    pub id: u64,
    pub name: String,
    pub peer_url: String,
    /// The client address as `host:port`; `None` until the member has started.
    pub endpoint: Option<String>,
    pub is_learner: bool,
    /// The etcd version with which it last answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

impl RosterEntry {
    pub fn endpoint(&self) -> Option<Endpoint> {
        self.endpoint.as_ref()?.parse().ok()
    }
}

impl Roster {
    /// Reads the file in `dir`. A damaged file is ignored, because the next observation of the cluster replaces it.
    pub fn load(dir: &Path) -> Option<Roster> {
        Roster::read(&dir.join(FILE))
    }

    /// Reads the file of a managed etcd, or else its copy. The copy does not describe the local data.
    pub fn last_known(settings: &Settings) -> Option<Roster> {
        Roster::load(&settings.store.managed.as_ref()?.data_dir).or_else(|| Roster::load_copy(settings))
    }

    pub fn load_copy(settings: &Settings) -> Option<Roster> {
        Roster::read(&copy_path(settings)?)
    }

    fn read(path: &Path) -> Option<Roster> {
        let error = match std::fs::read(path).map(|json| format::decode(&json)) {
            Ok(Ok(roster)) => return Some(roster),
            Ok(Err(error)) => error.to_string(),
            // Commands also run as users that cannot read the directory.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
                return None;
            }
            Err(error) => error.to_string(),
        };
        tracing::warn!(path = %path.display(), error, "could not read the list of etcd members; using etcd3.hosts");
        None
    }

    pub fn save(&self, dir: &Path) -> anyhow::Result<()> {
        Ok(files::replace(&dir.join(FILE), &format::encode(self)?)?)
    }

    /// Writes the copy. A failure is only logged, because nothing needs the copy while etcd's directory exists.
    pub fn save_copy(&self, settings: &Settings) {
        let Some(path) = copy_path(settings) else { return };
        if let Err(error) = (|| anyhow::Ok(files::replace(&path, &format::encode(self)?)?))() {
            tracing::warn!(%error, "could not copy the list of etcd members; list all of them in etcd3.hosts");
        }
    }

    /// The names of the members, and of those before a recovery, by client address.
    fn hosts(&self) -> BTreeMap<String, String> {
        let former = self.recovered.iter().flat_map(|recovered| recovered.former.clone());
        let members =
            self.members.iter().filter_map(|member| Some((member.endpoint.clone()?, member.name.clone())));
        former.chain(members).collect()
    }

    /// The client addresses of the voting members. A learner serves no requests.
    pub fn voter_endpoints(&self) -> Vec<Endpoint> {
        self.members.iter().filter(|member| !member.is_learner).filter_map(RosterEntry::endpoint).collect()
    }
}

/// The path of the copy. A witness has no run directory, and keeps it beside etcd's directory.
fn copy_path(settings: &Settings) -> Option<PathBuf> {
    let dir = &settings.store.managed.as_ref()?.data_dir;
    if !settings.witness {
        return Some(settings.postgres.run_dir().join("etcd-members.json"));
    }
    let mut name = dir.file_name()?.to_owned();
    name.push(format!(".{FILE}"));
    Some(dir.with_file_name(name))
}

/// The names of the members that this host remembers, by client address. Without a roster, as after an agent that kept no copy,
/// they are the [`database_hosts`].
pub fn remembered_hosts(settings: &Settings) -> BTreeMap<String, String> {
    Roster::last_known(settings).map_or_else(|| database_hosts(settings), |roster| roster.hosts())
}

/// The names of the other databases, by the client address that their etcd members have if they use this member's port.
pub fn database_hosts(settings: &Settings) -> BTreeMap<String, String> {
    let Some(managed) = &settings.store.managed else { return BTreeMap::new() };
    let databases = addresses::known(settings, &Contents::default(), &View::default());
    let others = databases.into_iter().filter(|(name, _)| name != settings.name.as_str());
    let with_port = others.filter_map(|(name, urls)| {
        let host = primacy_member::settings::Endpoint::from_url(&urls?.conn_url)?.address.host;
        Some((Address { host, port: managed.client.port }.to_string(), name))
    });
    with_port.collect()
}

/// The client addresses at which a host without `members.json` looks for the other members, besides `etcd3.hosts`.
pub fn remembered_endpoints(settings: &Settings) -> Vec<Endpoint> {
    remembered_hosts(settings).keys().filter_map(|endpoint| endpoint.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_member::fixtures::{init_fixture, release_fixture, round_trip};

    #[test]
    fn reads_the_released_file() {
        let roster: Roster = round_trip(&init_fixture(&format!("etcd/{FILE}")));
        assert_eq!(roster.voter_endpoints().len(), 3);
        round_trip::<Roster>(&release_fixture(&format!("etcd/{FILE}")));
    }
}
