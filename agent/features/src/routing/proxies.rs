//! The proxies that ask this agent for routes, and what they say about themselves.
//!
//! `GET /routing` needs no credentials. These reports are therefore bounded, and only `primacy doctor` uses them.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long a proxy is remembered after its last request.
pub const MEMORY: Duration = Duration::from_secs(600);
const PROXIES_MAX: usize = 1_024;
const NAME_BYTES_MAX: usize = 330;

/// The state of a proxy's read-write port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    Serves,
    /// The proxy has no such port.
    ReadOnly,
    /// No agent confirms that it is the primary.
    NoRoute,
    /// The primary's PostgreSQL does not accept the proxy's connections.
    Unreachable,
    /// The proxy has `max_connections` sessions.
    Full,
    #[serde(other)]
    Unknown,
}

/// The parameter `proxy` of `GET /routing`, in JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyReport {
    /// `HOST_NAME/LISTEN_ADDRESS`.
    pub name: String,
    pub condition: Condition,
    /// Its last test connection to this agent has failed.
    #[serde(default)]
    pub cannot_reconnect: bool,
    /// Whether clients on other hosts can connect.
    pub is_public: bool,
    /// The address that PostgreSQL sees. Unless it is configured, the agent fills in that of the request.
    pub source: Option<IpAddr>,
}

/// The last report of each proxy.
#[derive(Clone, Default)]
pub struct Proxies(Arc<Mutex<BTreeMap<String, (ProxyReport, Instant)>>>);

impl Proxies {
    /// Records the report of a request from `peer`, unless it is invalid.
    pub fn record(&self, json: &str, peer: Option<IpAddr>) {
        let Ok(mut report) = serde_json::from_str::<ProxyReport>(json) else { return };
        if report.name.len() > NAME_BYTES_MAX || !report.name.bytes().all(|byte| byte.is_ascii_graphic()) {
            return;
        }
        report.source = report.source.or(peer).map(|address| address.to_canonical());
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(report.name.clone(), (report, Instant::now()));
        if all.len() > PROXIES_MAX {
            let oldest = all.values().map(|(_, at)| *at).min();
            all.retain(|_, (_, at)| Some(*at) != oldest);
        }
    }

    /// The reports with their age.
    pub fn recent(&self) -> Vec<(ProxyReport, Duration)> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.values()
            .map(|(report, at)| (report.clone(), at.elapsed()))
            .filter(|(_, age)| *age < MEMORY)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_printable_and_bounded() {
        let proxies = Proxies::default();
        let record = |name: &str| {
            let report = serde_json::json!({"name": name, "condition": "later", "is_public": false});
            proxies.record(&report.to_string(), None);
        };
        ["two\nlines", &"x".repeat(1_000)].into_iter().for_each(record);
        assert_eq!(proxies.recent(), []);
        (0..2_000).for_each(|number| record(&number.to_string()));
        assert!((1..=PROXIES_MAX).contains(&proxies.recent().len()));
        assert_eq!(proxies.recent()[0].0.condition, Condition::Unknown);
    }
}
