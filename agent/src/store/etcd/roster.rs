//! `members.json`: the members of a managed etcd cluster as this host last saw them.
//!
//! `etcd3.hosts` lists only the members that existed when the host joined. With this file, the agent and commands reach
//! the current ones while the local member is down.

use primacy_etcd::Endpoint;
use primacy_postgres::{files, format};
use serde::{Deserialize, Serialize};
use std::io::ErrorKind;
use std::path::Path;

/// The name of the file in `primacy.etcd.data_dir`.
pub const FILE: &str = "members.json";

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    pub cluster_id: u64,
    /// The member to which the local data belongs.
    pub member_id: Option<u64>,
    /// Whether that member has had a vote.
    pub was_voter: bool,
    pub members: Vec<RosterEntry>,
}

/// One member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterEntry {
    pub id: u64,
    pub name: String,
    pub peer_url: String,
    /// The client address as `host:port`; `None` until the member has started.
    pub endpoint: Option<String>,
    pub is_learner: bool,
}

impl RosterEntry {
    pub fn endpoint(&self) -> Option<Endpoint> {
        self.endpoint.as_ref()?.parse().ok()
    }
}

impl Roster {
    /// Reads the file in `dir`. A damaged file is ignored, because the next observation of the cluster replaces it.
    pub fn load(dir: &Path) -> Option<Roster> {
        let path = dir.join(FILE);
        let error = match std::fs::read(&path).map(|json| format::decode(&json)) {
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

    /// The client addresses of the voting members. A learner serves no requests.
    pub fn voter_endpoints(&self) -> Vec<Endpoint> {
        self.members.iter().filter(|member| !member.is_learner).filter_map(RosterEntry::endpoint).collect()
    }
}
