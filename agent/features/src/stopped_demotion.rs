//! Demotes a cluster that was stopped together with its store.
//!
//! `primacy demote-cluster` leaves its request in the run directory. The agent stays out of elections until it has moved the
//! request to the dynamic configuration.

use crate::handles::Handles;
use anyhow::Context;
use primacy_core::policy::standby_cluster::is_promotion;
use primacy_core::{Epoch, Finding, Input, Node, rebuild};
use primacy_member::host::tasks::spawn_permanent;
use primacy_member::settings::{Section, patch};
use primacy_member::status::Writer;
use primacy_os::{files, format};
use primacy_store::records::dynamic_config::{Change, change};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

const FILE: &str = "demotion.json";

const KEY: &str = "standby_cluster";

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The contents of the file.
#[derive(Serialize, Deserialize)]
pub struct Request {
    /// The section to add to the dynamic configuration.
    pub standby_cluster: Value,
    /// The highest epoch that this member had seen.
    pub epoch: Epoch,
}

/// The file of the member with this run directory.
pub fn path(run_dir: &Path) -> PathBuf {
    run_dir.join(FILE)
}

impl Request {
    /// Makes the request durable.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self, run_dir: &Path) -> anyhow::Result<()> {
        Ok(files::replace(&path(run_dir), &format::encode(self)?)?)
    }

    /// Reads the request, if there is one.
    ///
    /// # Errors
    /// If the file is unreadable. The agent must not start then, because it could make the cluster writable.
    pub fn load(run_dir: &Path) -> anyhow::Result<Option<Request>> {
        let path = path(run_dir);
        let request = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(anyhow::Error::from).and_then(|text| Ok(format::decode(&text)?)),
        };
        request
            .with_context(|| format!("could not read {}; run `primacy demote-cluster` again", path.display()))
    }
}

/// Starts a task that moves the member's [`Request`] to the store, if it has one. `dynamic` is the configuration that the agent has
/// started with.
///
/// # Errors
/// As [`Request::load`].
pub fn start(agent: &Handles, run_dir: &Path, dynamic: Option<&Section>) -> anyhow::Result<()> {
    if let Some(request) = Request::load(run_dir)? {
        let fallback = dynamic.cloned().unwrap_or_default();
        let demoter =
            Demoter { agent: agent.clone(), pending: agent.status.demotion_pending.writer(), fallback };
        demoter.set_pending(true);
        spawn_permanent(demoter.run(request, path(run_dir)));
    }
    Ok(())
}

struct Demoter {
    agent: Handles,
    pending: Writer<bool>,
    /// The configuration for a store that was rebuilt without one.
    fallback: Section,
}

impl Demoter {
    async fn run(self, request: Request, path: PathBuf) {
        tracing::info!("the cluster was demoted while it was stopped; this member will not become a primary");
        while !self.is_settled(&request).await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if let Err(error) = std::fs::remove_file(&path) {
            tracing::warn!(%error, path = %path.display(), "could not remove the request for the demotion");
        }
        self.set_pending(false);
    }

    fn set_pending(&self, is_pending: bool) {
        self.pending.set(is_pending);
        self.agent.status.tell(Input::Found(Finding::DemotionPending(is_pending)));
    }

    /// Whether the node knows of the demotion, or the request is outdated. Otherwise it tries to store the demotion.
    async fn is_settled(&self, request: &Request) -> bool {
        let epochs =
            |node: &Node| Some((rebuild::last_epoch(node.view()), node.view().lease.as_ref()?.epoch));
        let Some((rebuilt, epoch)) = self.agent.status.node().as_deref().and_then(epochs) else {
            return false;
        };
        let stored = self.agent.directory.get().dynamic.clone();
        let section = stored.as_ref().and_then(|stored| stored.section.get(KEY)).unwrap_or(&Value::Null);
        if !matches!(primacy_member::settings::StandbyCluster::parse(section), Ok(None)) {
            return self.agent.status.node_is(|node| node.cluster().standby_cluster);
        }
        if is_promotion(request.epoch.max(rebuilt), epoch) {
            tracing::warn!(
                "ignoring the request for a demotion, because the cluster has been promoted since"
            );
            return true;
        }
        let mut section = stored.as_ref().map_or(&self.fallback, |stored| &stored.section).clone();
        patch(&mut section, Section::from_iter([(KEY.to_owned(), request.standby_cluster.clone())]));
        let replace = Change::Replace(section, stored.map(|stored| stored.revision));
        if let Err(error) = change(&self.agent.client, replace, async |_, _| Ok(())).await {
            tracing::debug!(%error, "could not store the demotion; retrying");
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_member::fixtures::{release_fixture, round_trip};

    #[test]
    fn reads_the_released_file() {
        assert_eq!(round_trip::<Request>(&release_fixture(&format!("data.run/{FILE}"))).epoch, Epoch(1));
    }
}
