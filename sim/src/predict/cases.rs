//! The report as test cases, for CI systems.

use super::report::{LABELS, Limits, Report};
use crate::junit::Case;

/// One case for each fault of each configuration. It fails if the fault exceeds a limit or violates an invariant.
pub fn cases(reports: &[Report], limits: Limits) -> Vec<Case> {
    let mut cases = Vec::new();
    for (at, report) in reports.iter().enumerate() {
        let label = LABELS.get(at).map_or_else(|| report.title(), ToString::to_string);
        for effect in &report.effects {
            let failures = report.failures_of(effect, limits).into_iter();
            let lines: Vec<_> = failures.map(|(text, replay)| format!("{text}\nreplay: {replay}")).collect();
            cases.push(Case {
                name: if reports.len() > 1 {
                    format!("{label}: {}", effect.name)
                } else {
                    effect.name.clone()
                },
                seconds: None,
                failure: (!lines.is_empty()).then(|| lines.join("\n")),
            });
        }
    }
    cases
}
