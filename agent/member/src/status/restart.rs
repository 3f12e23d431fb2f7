//! Pending and scheduled restarts. A scheduled one is stored in `restart.json` and in the member key, with Patroni's field names.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The result of a query for the parameters that need a restart.
#[derive(Clone, Debug, Default)]
pub struct PendingRestart {
    /// The parameters with their old and new values; JSON null if there are none.
    pub parameters: serde_json::Value,
    /// The store revision of the dynamic configuration that they reflect.
    pub revision: i64,
    /// The start time of the postmaster, as known before the query.
    pub server: Option<primacy_postgres::Timestamp>,
}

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
