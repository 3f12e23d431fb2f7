//! An agent's observations of the proxies and PgBouncer instances through which applications connect.

use primacy_features::routing::proxies::ProxyReport;
use primacy_member::settings::hba::Access;
use serde::{Deserialize, Serialize};

/// Part of `GET /diagnostics`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Routes {
    /// Whether this member is the primary.
    pub is_primary: bool,
    pub pgbouncers: Vec<Pooler>,
    pub proxies: Vec<Proxy>,
    /// The name of the proxy that this agent should run.
    pub embedded: Option<String>,
    /// The errors that keep it from doing so.
    pub proxy_errors: Vec<String>,
}

/// A configured PgBouncer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pooler {
    pub address: String,
    /// Why its clients cannot write. Only the primary checks that.
    pub outage: Option<String>,
    /// Why this agent cannot pause or repoint it.
    pub problem: Option<String>,
    /// The controlled entries that lead to a standby.
    #[serde(default)]
    pub on_standbys: Vec<String>,
}

/// A proxy that has asked this agent for routes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Proxy {
    pub report: ProxyReport,
    pub age_seconds: u64,
    /// What this member's `pg_hba.conf` allows the proxy's address, or why that is unknown.
    pub access: Result<Access, String>,
}
