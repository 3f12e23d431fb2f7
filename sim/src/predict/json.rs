//! The report for programs.

use super::prediction::{Distribution, Effect};
use super::report::{Limits, Report, advice};
use serde_json::{Value, json};

/// Formats the reports as one document.
pub fn json(reports: &[Report], limits: Limits) -> Value {
    let configuration = |report: &Report| {
        let failures = report
            .failures(limits)
            .into_iter()
            .map(|(text, replay)| json!({"message": text, "replay": replay}));
        json!({
            "files": report.files,
            "runs": report.runs(),
            "timing": timing(report),
            "notes": report.cluster.notes,
            "faults": report.effects.iter().map(|effect| fault(report, effect)).collect::<Value>(),
            "failures": failures.collect::<Value>(),
        })
    };
    json!({
        "passed": reports.iter().all(|report| report.failures(limits).is_empty()),
        "configurations": reports.iter().map(configuration).collect::<Value>(),
    })
}

/// The settings of the first primary on which the outages depend most.
fn timing(report: &Report) -> Value {
    let config = &report.cluster.members[report.cluster.primary].config;
    let seconds = |span: primacy_core::Span| span.0 as f64 / 1e6;
    json!({
        "ttl_seconds": seconds(config.ttl),
        "heartbeat_seconds": seconds(config.heartbeat_interval),
        "early_failover_after_seconds": seconds(config.calm_after),
        "synchronous": config.acks > 0,
    })
}

fn fault(report: &Report, effect: &Effect) -> Value {
    let replay = |seed: u64| report.replay_command(&effect.name, seed);
    let percentiles = |distribution: &Distribution, convert: fn(u64) -> Value| {
        let [p50, p99, worst] = [50, 99, 100].map(|percent| {
            let point = distribution.percentile(percent);
            json!({"value": point.value.map(convert), "seed": point.seed, "replay": replay(point.seed)})
        });
        json!({"p50": p50, "p99": p99, "worst": worst})
    };
    let interventions = effect.interventions.iter().map(|(reason, seeds)| {
        json!({"reason": reason, "message": advice(*reason), "runs": seeds.len(), "seed": seeds[0], "replay": replay(seeds[0])})
    });
    json!({
        "name": effect.name,
        "description": effect.description,
        "outage_seconds": percentiles(&effect.outage, |microseconds| json!(microseconds as f64 / 1e6)),
        "commits_at_risk": percentiles(&effect.loss, Value::from),
        "needs_operator": interventions.collect::<Value>(),
    })
}
