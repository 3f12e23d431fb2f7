//! The metrics of the local etcd member.

use crate::managed_etcd::report::EtcdReport;
use primacy_member::metrics::Page;
use primacy_member::settings::Settings;

/// Renders the metrics.
pub fn metrics(report: &EtcdReport, settings: &Settings) -> String {
    let mut page = Page::of_member("primacy_etcd_", settings);
    page.flag("running", "1 if the managed etcd process is running", report.is_running);
    let help = "1 if the local etcd member follows the leader and has caught up";
    page.flag("healthy", help, report.is_healthy);
    page.flag("leader", "1 if the local etcd member is the leader", report.is_leader);
    page.flag("learner", "1 if the local etcd member has no vote", report.is_learner);
    page.flag("has_quorum", "1 if etcd answers linearizable reads", report.has_quorum);
    page.flag("alarm", "1 if etcd has a NOSPACE or CORRUPT alarm", report.has_alarm);
    page.put("voters", "Voting etcd members", report.voters);
    page.put("healthy_voters", "Voting etcd members that are healthy", report.healthy_voters);
    page.put("size_bytes", "Size of the local etcd database", report.size_bytes);
    page.put("in_use_bytes", "Part of the local etcd database that holds data", report.in_use_bytes);
    let help = "Election timeout of the local etcd member";
    page.put("election_timeout_seconds", help, report.election_timeout.as_secs_f64());
    let help = "Round trip to the most distant etcd member";
    page.put("round_trip_seconds", help, report.round_trip.as_secs_f64());
    page.put("fsync_seconds", "Typical fsync time of the slowest etcd member", report.fsync.as_secs_f64());
    if let Some(age) = report.snapshot_age {
        page.put("snapshot_age_seconds", "Age of the newest local etcd snapshot", age.as_secs());
    }
    page.put("exits_total", "Unexpected exits of the local etcd", report.exits);
    page.text
}
