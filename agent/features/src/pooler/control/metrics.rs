//! The metrics of the instances in `primacy.pgbouncer`.

use crate::pooler::instances::Reports;
use primacy_member::metrics::Page;
use primacy_member::settings::Settings;

/// Renders the metrics of the PgBouncer instances; nothing if there are none.
pub fn metrics(reports: &Reports, settings: &Settings) -> String {
    let mut page = Page::of_member("primacy_pgbouncer_", settings);
    if !reports.instances.is_empty() {
        page.put("instances", "Configured PgBouncer instances", reports.instances.len());
        let paused = reports.instances.values().filter(|report| report.is_reachable && report.is_paused);
        page.put("paused", "PgBouncer instances that an agent has paused", paused.count());
        let help = "PgBouncer instances that this agent cannot pause or repoint; see its log";
        page.put("failing", help, reports.instances.values().filter(|it| it.problem.is_some()).count());
    }
    page.text
}
