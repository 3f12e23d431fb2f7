//! The same requests to Patroni and to our agents: the codes must be the same, and whatever Patroni says we must say, too.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::cluster::ask;
use crate::client::http::Answer;

/// Each is asked for by `GET`, `HEAD` and `OPTIONS`.
const PATHS: &str = "/ /primary /master /leader /read-write /standby-leader /standby_leader /replica /read-only /health \
    /sync /synchronous /async /asynchronous /quorum /read-only-sync /read-only-synchronous /read-only-quorum \
    /replica?lag=1GB /replica?lag=100000000 /replica?replication_state=streaming \
    /replica?tag_zone=a /replica?tag_zone=b /read-only?tag_zone=b /primary?tag_zone=b /health?tag_zone=b /async?lag=1GB \
    /read-only-sync?tag_zone=b /liveness /readiness /readiness?lag=1GB&mode=write /patroni /cluster /history /config /failsafe \
    /metrics /nothing /primary/more";

/// One a line. They leave the cluster as it was.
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

/// Each request, and what was answered.
pub struct Answers(Vec<(String, Answer)>);

impl Answers {
    /// Of the leader, which comes first, and of a standby.
    pub fn of([leader, standby, _]: [&str; 3]) -> Result<Answers> {
        let looks = PATHS
            .split(' ')
            .flat_map(|path| ["GET", "HEAD", "OPTIONS"].map(|method| format!("{method} {path}")));
        let changes = CHANGES.lines().map(|line| line.replace("LEADER", leader).replace("STANDBY", standby));
        let requests: Vec<_> = looks.chain(changes).collect();
        let both = [leader, standby]
            .into_iter()
            .flat_map(|member| requests.iter().map(move |one| (member, one.as_str())));
        let answers = both.chain([(leader, "POST /reinitialize")]).map(|(member, request)| {
            let name = format!("{request} at the {}", if member == leader { "leader" } else { "standby" });
            Ok((name.clone(), ask(member, request).context(name)?))
        });
        answers.collect::<Result<_>>().map(Answers)
    }

    /// Returns how many there are.
    pub fn compare(&self, theirs: &Answers) -> Result<usize> {
        let told = |((request, ours), (_, theirs)): (&(String, Answer), &(String, Answer))| {
            Some(format!("\n  {request}: {}", difference(ours, theirs)?))
        };
        let differences: String = self.0.iter().zip(&theirs.0).filter_map(told).collect();
        ensure!(differences.is_empty(), "answered otherwise than by Patroni:{differences}");
        Ok(self.0.len())
    }
}

fn difference(ours: &Answer, theirs: &Answer) -> Option<String> {
    if ours.code != theirs.code {
        return Some(format!("{} instead of {}", ours.code, theirs.code));
    }
    let lacks = &names(theirs) - &names(ours);
    // Its web server has pages of its own for some errors.
    let is_sentence = theirs.body.is_null() && !theirs.text.starts_with(['<', '#']);
    if is_sentence && !ours.text.starts_with(&theirs.text) {
        return Some(format!("{:?} instead of {:?}", ours.text, theirs.text));
    }
    (!lacks.is_empty()).then(|| format!("without {lacks:?}"))
}

/// The fields of a document, or the metrics, each with its type.
fn names(answer: &Answer) -> BTreeSet<String> {
    let metrics = answer.text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    metrics.map(str::to_owned).chain(fields("", &answer.body)).collect()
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
