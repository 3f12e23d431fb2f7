//! A scheduled restart, as stored in `restart.json` and published in the member key. The field names are Patroni's.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Conditions that must all hold for PostgreSQL to be restarted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartConditions {
    /// The required role: `primary` or `replica`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The running server must be older than this version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres_version: Option<String>,
    /// A changed parameter must be waiting for a restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restart_pending: bool,
}

/// A restart of this member's PostgreSQL at a future time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledRestart {
    /// When to restart.
    pub schedule: Timestamp,
    /// The postmaster's start time when the restart was requested. If it changes, the restart is no longer needed.
    pub postmaster_start_time: Option<String>,
    /// Checked when the restart is due.
    #[serde(flatten)]
    pub conditions: RestartConditions,
}
