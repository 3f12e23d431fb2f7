//! The agents that a proxy without a store has discovered. With them, it can start after its configured members have gone.

use primacy_member::host::tasks::blocking;
use primacy_member::settings::{Endpoint, Settings};
use primacy_os::format;
use primacy_os::text_files::{self, PRIVATE};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use tokio::sync::watch;

/// The contents of the file.
#[derive(Serialize, Deserialize)]
struct Saved {
    /// `proxy.members` at the proxy's start. Another list may mean another cluster of the same name.
    configured: Vec<String>,
    agents: Vec<String>,
}

/// The file in the directory that systemd provides for `StateDirectory`.
pub(super) struct SavedAgents {
    path: PathBuf,
    configured: Vec<String>,
}

impl SavedAgents {
    /// `None` if the proxy has no state directory.
    pub(super) fn locate(settings: &Settings) -> Option<SavedAgents> {
        let dir =
            std::env::split_paths(&std::env::var_os("STATE_DIRECTORY")?).find(|dir| dir.is_absolute())?;
        Some(SavedAgents::in_dir(&dir, &settings.proxy.members))
    }

    fn in_dir(dir: &Path, configured: &[Endpoint]) -> SavedAgents {
        SavedAgents {
            path: dir.join("agents.json"),
            configured: configured.iter().map(ToString::to_string).collect(),
        }
    }

    pub(super) fn load(&self) -> Vec<Endpoint> {
        let saved = format::decode::<Saved>(&std::fs::read(&self.path).unwrap_or_default()).ok();
        let agents = saved.filter(|saved| saved.configured == self.configured).map(|saved| saved.agents);
        agents.iter().flatten().filter_map(|agent| agent.parse().ok()).collect()
    }

    /// Writes each new value of `agents`.
    pub(super) async fn keep_current(self, mut agents: watch::Receiver<BTreeSet<Endpoint>>) {
        while agents.changed().await.is_ok() {
            let agents = agents.borrow_and_update().iter().map(ToString::to_string).collect();
            let saved = Saved { configured: self.configured.clone(), agents };
            let path = self.path.clone();
            let text = serde_json::json!(format::versioned(&saved)).to_string();
            let write =
                move || text_files::replace(&path, &text, PRIVATE).map_err(|error| format!("{error:#}"));
            if let Err(error) = blocking(write).await {
                tracing::warn!("routing: {error}; at its next start, the proxy may know only proxy.members");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_agents_apply_only_to_the_same_configuration() {
        let dir = tempfile::tempdir().expect("a directory");
        let load = |member: &str| SavedAgents::in_dir(dir.path(), &[member.parse().expect(member)]).load();
        assert_eq!(load("a:1"), []);
        let file = r#"{"configured": ["a:1"], "agents": ["https://b:2"]}"#;
        std::fs::write(dir.path().join("agents.json"), file).expect("a file");
        assert_eq!(load("a:1"), ["https://b:2".parse().expect("an endpoint")]);
        assert_eq!(load("other:1"), []);
    }
}
