//! The hand-over from the first stage of a reload to the second, and the message that reports both.

use primacy_member::host::tasks::blocking;
use primacy_member::settings::{Section, Settings, Source};
use serde_json::Value;

/// A configuration as it was read: the member's file, combined with a dynamic configuration.
#[derive(Clone)]
pub(crate) struct Loaded {
    pub settings: Settings,
    /// The keys and values from which the settings were derived.
    pub document: Value,
}

impl Loaded {
    /// This blocks.
    pub(crate) fn read(file: &Source, dynamic: Option<&Section>) -> Result<Loaded, String> {
        let (settings, document) = file.read(dynamic)?;
        Ok(Loaded { settings, document })
    }
}

/// A reload that the first stage has finished.
pub(crate) struct Job {
    pub(super) trigger: Trigger,
    /// The number of the last reload requested over REST, by which a client finds its result in the event
    /// feed.
    pub(super) request: u64,
    /// The store revision of the last dynamic configuration that the first stage has processed.
    pub(super) revision: i64,
    /// The configuration file as the first stage read it.
    pub(super) file: Source,
    /// The last version of the file that was valid.
    pub(super) last_valid_file: Source,
    /// The changes to the agent, or the reason why the configuration is invalid.
    pub(super) result: Result<Changes, String>,
}

pub(super) enum Trigger {
    /// `SIGHUP` or `POST /reload`.
    Manual,
    /// The store has this dynamic configuration.
    Dynamic(Section),
}

/// The effect of a reload on the agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Changes {
    /// Some setting, including those of PostgreSQL, has a different value than before.
    pub(super) any: bool,
    /// The agent's own keys that were changed and applied.
    pub(super) applied: Vec<String>,
    /// The keys that take effect only when the agent is restarted.
    pub(super) need_restart: Vec<String>,
}

impl Changes {
    /// The applied keys as operators set them: `primacy edit-config` uses no `bootstrap.dcs.` prefix.
    pub(super) fn applied_names(&self) -> String {
        let names = self.applied.iter().map(|key| key.strip_prefix("bootstrap.dcs.").unwrap_or(key));
        names.collect::<Vec<_>>().join(", ")
    }

    /// Describes a successful reload. `delivered` is false if PostgreSQL could not be reached, and
    /// `pending_restart` holds the parameters that need a restart of PostgreSQL.
    pub(super) fn describe_success(&self, delivered: bool, pending_restart: &Value) -> String {
        let mut message = "configuration reloaded".to_owned();
        if !self.applied.is_empty() {
            message += &format!("; applied {}", self.applied_names());
        }
        if !delivered {
            message +=
                "; PostgreSQL is down or not responding, so its settings will be checked and applied later";
        }
        let parameters: Vec<&str> = pending_restart
            .as_object()
            .into_iter()
            .flat_map(|pending| pending.keys().map(String::as_str))
            .collect();
        if !parameters.is_empty() {
            message += &format!("; restart PostgreSQL to apply {}", parameters.join(", "));
        }
        if !self.need_restart.is_empty() {
            message += &format!("; restart the agent to apply {}", self.need_restart.join(", "));
        }
        message
    }

    /// Describes a reload that failed after these changes had been applied.
    pub(super) fn describe_failure(&self, error: &str) -> String {
        if self.applied.is_empty() {
            return format!("configuration rejected; keeping the previous one: {error}");
        }
        let applied = self.applied_names();
        format!(
            "configuration reloaded in part: applied {applied}, but PostgreSQL keeps its previous settings: \
             {error}"
        )
    }
}

/// Like [`Loaded::read`], on another thread.
pub(super) async fn read(file: &Source, dynamic: Option<&Section>) -> Result<Loaded, String> {
    let file = file.clone();
    let dynamic = dynamic.cloned();
    blocking(move || Loaded::read(&file, dynamic.as_ref())).await
}
