//! Reads the `options` of a journal line.

use crate::types::{ClusterFacts, Config, LastSeen, Span};

/// The facts about the cluster. Releases up to 0.4.0 also wrote `last_seen` and some settings here.
#[derive(Default, serde::Deserialize)]
pub(super) struct StoredOptions {
    #[serde(flatten)]
    pub cluster: ClusterFacts,
    #[serde(flatten)]
    pub settings: StoredSettings,
    pub last_seen: Option<LastSeen>,
}

#[derive(Default, serde::Deserialize)]
pub(super) struct StoredSettings {
    timelines_to_skip: Option<u32>,
    clone_without_leader: Option<bool>,
    bootstrap_from_backup: Option<bool>,
    retry_timeout: Option<Span>,
    crash_failover: Option<bool>,
    cut_off_timeout: Option<Span>,
    suspend_timeout: Option<Span>,
}

impl StoredSettings {
    pub(super) fn add_to(&self, config: &mut Config) {
        config.timelines_to_skip = self.timelines_to_skip.unwrap_or(config.timelines_to_skip);
        config.clone_without_leader = self.clone_without_leader.unwrap_or(config.clone_without_leader);
        config.bootstrap_from_backup = self.bootstrap_from_backup.unwrap_or(config.bootstrap_from_backup);
        config.retry_timeout = self.retry_timeout.or(config.retry_timeout);
        config.crash_failover = self.crash_failover.unwrap_or(config.crash_failover);
        config.cut_off_timeout = self.cut_off_timeout.unwrap_or(config.cut_off_timeout);
        config.suspend_timeout = self.suspend_timeout.or(config.suspend_timeout);
    }
}
