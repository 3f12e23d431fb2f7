//! The metrics of the instances in `primacy.pgbouncer`.

use crate::config::Settings;
use crate::status::pgbouncer::Reports;
use primacy_base::metrics::Page;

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
