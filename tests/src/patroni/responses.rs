//! Sends the same REST requests to Patroni and to Primacy. The status codes must match, and Primacy's
//! responses must contain every field of Patroni's.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::sample::request;
use crate::client::http::Response;
use crate::cluster::Node;

/// The paths that are requested with `GET`, `HEAD` and `OPTIONS`.
const PATHS: &str = "/ /primary /master /leader /read-write /standby-leader /standby_leader /replica /read-only /health \
    /sync /synchronous /async /asynchronous /quorum /read-only-sync /read-only-synchronous /read-only-quorum \
    /replica?lag=1GB /replica?lag=100000000 /replica?replication_state=streaming \
    /replica?tag_zone=a /replica?tag_zone=b /read-only?tag_zone=b /primary?tag_zone=b /health?tag_zone=b /async?lag=1GB \
    /read-only-sync?tag_zone=b /liveness /readiness /readiness?lag=1GB&mode=write /patroni /cluster /history /config /failsafe \
    /metrics /nothing /primary/more";

/// Modifying requests, one per line. Together they leave the cluster unchanged.
const CHANGES: &str = r#"POST /nothing
DELETE /config
POST /reload
PATCH /config
PATCH /config {}
PUT /config {}
PATCH /config [1]
PATCH /config {"ttl": 30}
POST /switchover
POST /switchover {
POST /switchover {"candidate": "STANDBY"}
POST /switchover {"leader": "STANDBY"}
POST /switchover {"leader": "LEADER", "candidate": "LEADER"}
POST /switchover {"leader": "LEADER", "member": "nobody"}
POST /switchover {"leader": "LEADER", "scheduled_at": "soon"}
POST /switchover {"leader": "LEADER", "scheduled_at": "2099-01-01T00:00"}
POST /switchover {"leader": "LEADER", "scheduled_at": "2001-01-01T00:00+01:00"}
POST /switchover {"leader": "LEADER", "scheduled_at": "2099-01-01T00:00+01:00"}
POST /failover
POST /failover {"leader": "LEADER"}
POST /failover {"candidate": "nobody"}
POST /failover {"candidate": "STANDBY", "leader": "nobody"}
POST /failover {"candidate": "STANDBY", "scheduled_at": "2099-01-01T00:00+01:00"}
DELETE /switchover
POST /restart {"role": "king"}
POST /restart {"role": "standby_leader"}
POST /restart {"timeout": "never"}
POST /restart {"colour": "red"}
POST /restart {"restart_pending": true}
POST /restart {"postgres_version": "9.6.1"}
POST /restart {"schedule": "2001-01-01T00:00+01:00"}
POST /restart {"schedule": "2099-01-01T00:00"}
POST /restart {"schedule": "2099-01-01T00:00+01:00"}
POST /restart {"schedule": "2099-01-02T00:00+01:00"}
GET /patroni
DELETE /restart
DELETE /restart
DELETE /switchover"#;

/// Each request with its response.
pub(super) struct Responses(Vec<(String, Response)>);

impl Responses {
    /// Sends all requests to the leader (the first member) and to a standby (the second).
    pub(super) fn of([leader, standby, _]: [&Node; 3]) -> Result<Responses> {
        let reads = PATHS
            .split(' ')
            .flat_map(|path| ["GET", "HEAD", "OPTIONS"].map(|method| format!("{method} {path}")));
        let changes = CHANGES
            .lines()
            .map(|line| line.replace("LEADER", &leader.name()).replace("STANDBY", &standby.name()));
        let requests: Vec<_> = reads.chain(changes).collect();
        let both = [leader, standby]
            .into_iter()
            .flat_map(|member| requests.iter().map(move |one| (member, one.as_str())));
        let responses = both.chain([(leader, "POST /reinitialize")]).map(|(member, line)| {
            let name = format!("{line} at the {}", if member == leader { "leader" } else { "standby" });
            Ok((name.clone(), request(member, line).context(name)?))
        });
        responses.collect::<Result<_>>().map(Responses)
    }

    /// Compares these responses with Patroni's and returns the number of requests compared.
    pub(super) fn compare(&self, theirs: &Responses) -> Result<usize> {
        let describe = |((request, ours), (_, theirs)): (&(String, Response), &(String, Response))| {
            Some(format!("\n  {request}: {}", difference(ours, theirs)?))
        };
        let differences: String = self.0.iter().zip(&theirs.0).filter_map(describe).collect();
        ensure!(differences.is_empty(), "responses differ from Patroni's:{differences}");
        Ok(self.0.len())
    }
}

fn difference(ours: &Response, theirs: &Response) -> Option<String> {
    if ours.code != theirs.code {
        return Some(format!("{} instead of {}", ours.code, theirs.code));
    }
    let lacks = &names(theirs) - &names(ours);
    // Compare plain-text bodies, but not metrics or the HTML error pages of Patroni's web server.
    let is_sentence = theirs.body.is_null() && !theirs.text.starts_with(['<', '#']);
    if is_sentence && !ours.text.starts_with(&theirs.text) {
        return Some(format!("{:?} instead of {:?}", ours.text, theirs.text));
    }
    (!lacks.is_empty()).then(|| format!("without {lacks:?}"))
}

/// The JSON fields or the metrics in a response, each with its type.
fn names(response: &Response) -> BTreeSet<String> {
    let metrics = response.text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    metrics.map(str::to_owned).chain(fields("", &response.body)).collect()
}

fn fields(path: &str, value: &Value) -> Vec<String> {
    match value {
        Value::Object(map) => {
            map.iter().flat_map(|(name, value)| fields(&format!("{path}.{name}"), value)).collect()
        }
        Value::Array(values) => values.iter().flat_map(|value| fields(path, value)).collect(),
        Value::Null => Vec::new(),
        Value::Bool(_) => vec![format!("{path} flag")],
        Value::Number(_) => vec![format!("{path} number")],
        Value::String(_) => vec![format!("{path} text")],
    }
}
