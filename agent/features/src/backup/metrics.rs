//! The metrics of managed backups.

use crate::backup::report::Report;
use primacy_member::metrics::Page;
use primacy_member::settings::Settings;

/// Renders the metrics; nothing unless backups are set up. `now` is in Unix seconds.
pub fn metrics(report: Option<&Report>, settings: &Settings, now: i64) -> String {
    let mut page = Page::of_member("primacy_backup_", settings);
    let Some(report) = report.filter(|report| report.is_checked) else { return page.text };
    let age = |since: Option<i64>| since.map(|since| (now - since).max(0));
    if let Some(age) = age(report.newest) {
        page.put("age_seconds", "Time since the newest backup ended", age);
    }
    page.flag(
        "overdue",
        "1 if there is no backup, or the newest is older than twice its interval",
        report.is_overdue,
    );
    page.flag("running", "1 while a member takes a backup", report.backups.running_on.is_some());
    page.put("failures", "Failed backups since the last successful one", report.backups.failures);
    page.flag(
        "repository_error",
        "1 if this member cannot use the repository",
        report.repository_error.is_some(),
    );
    if let Some(age) = age(report.verifications.succeeded) {
        page.put("verification_age_seconds", "Time since the last successful verification", age);
    }
    let help = "Failed verifications since the last successful one";
    page.put("verification_failures", help, report.verifications.failures);
    if let Some(age) = age(report.checks.succeeded) {
        page.put("check_age_seconds", "Time since the repository's checksums were last found correct", age);
    }
    page.flag(
        "damaged",
        "1 if the last check of the checksums has found damage",
        report.damage_found.is_some(),
    );
    page.flag(
        "gap",
        "1 on the primary while the newest archived commit cannot be recovered",
        report.gap.is_some(),
    );
    let help = "1 on the primary if another cluster writes to its stanza";
    page.flag("other_writer", help, report.other_writer.is_some());
    let help = "1 on the primary for a day after a backup has closed a gap";
    page.flag("recent_gap", help, report.recent_gap(now).is_some());
    if let Some(period) = report.recoverable.last() {
        page.put("recoverable_from_timestamp_seconds", "Start of the last recoverable period", period.from);
        page.put("recoverable_to_timestamp_seconds", "End of that period at the last listing", period.to);
    }
    page.text
}
