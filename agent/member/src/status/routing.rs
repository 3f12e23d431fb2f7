//! The body of `GET /routing`, which an agent sends and a proxy reads.

use primacy_core::policy::routing::Answer;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One member's answer to a proxy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RoutingReport {
    /// The cluster's name.
    pub scope: String,
    /// The member's name.
    pub name: String,
    /// `HOST:PORT` of its PostgreSQL.
    pub address: String,
    /// Its offer.
    #[serde(flatten)]
    pub answer: Answer,
    /// Identifies the offer. A request with `?seen=VERSION` waits for another one.
    pub version: String,
    /// The running members and the leader, so that a proxy finds them without the store.
    pub members: BTreeMap<String, MemberUrls>,
}

/// The whole body.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RoutingDocument {
    /// The fields that every release sends.
    #[serde(flatten)]
    pub report: RoutingReport,
    /// A restore or a major upgrade keeps the cluster without a primary.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    /// The member's site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
}

impl From<RoutingReport> for RoutingDocument {
    fn from(report: RoutingReport) -> RoutingDocument {
        RoutingDocument { report, held: false, site: None }
    }
}

/// The addresses in a member key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberUrls {
    /// The URL of the REST API.
    pub api_url: String,
    /// The URL of PostgreSQL.
    pub conn_url: String,
}
