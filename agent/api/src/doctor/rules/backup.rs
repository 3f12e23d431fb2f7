//! Rules for managed backups, and for restored copies.

use super::subjects::{answering, each_member, period};
use crate::doctor::facts::Facts;
use crate::doctor::outcome::Outcome;
use primacy_features::backup::report::{Report, Results};
use primacy_features::backup::target::time_text;

const NOT_SET_UP: &str = "there are no managed backups; `primacy backup setup` sets them up";
const NOT_LISTED: &str = "the primary has not listed the repository yet";

/// Judges the report of the member that knows the newest backup.
fn for_cluster(facts: &Facts, rule: impl Fn(&Report) -> Outcome) -> Vec<Outcome> {
    let reports =
        answering(facts).filter_map(|(_, status)| Some((Report::of(status)?, status.role == "primary")));
    match reports.max_by_key(|(report, is_primary)| (report.newest, *is_primary)) {
        Some((report, _)) => vec![rule(&report)],
        None => Vec::from_iter(answering(facts).next().map(|_| Outcome::skipped(NOT_SET_UP))),
    }
}

fn failures(results: &Results, job: &str, remedy: &str) -> Option<Outcome> {
    let message = format!(
        "the last {job} has failed (failures in a row: {}): {}",
        results.failures,
        results.error.as_ref()?
    );
    Some(Outcome::warning(message, format!("remove the cause, and run `primacy backup {remedy}`")))
}

pub(super) fn age(facts: &Facts) -> Vec<Outcome> {
    for_cluster(facts, |report| {
        let age = report
            .newest
            .map(|ended| format!("the newest backup is {} old", period((facts.now - ended).max(0) as f64)));
        let remedy = report
            .waits
            .as_deref()
            .unwrap_or("run `primacy backup run`, which shows the progress or the error");
        match age {
            None if !report.is_checked || report.repository_error.is_some() => {
                Outcome::unknown("no member has read the repository")
            }
            None => Outcome::warning("there is no backup yet", remedy)
                .critical_if(report.backups.running_on.is_none()),
            Some(age) if report.is_overdue => {
                Outcome::critical(format!("a scheduled backup is overdue: {age}"), remedy)
            }
            Some(age) => Outcome::ok(age),
        }
    })
}

/// Only the primary compares the repository with the archived WAL.
pub(super) fn recoverable(facts: &Facts) -> Vec<Outcome> {
    let mut primaries = answering(facts).filter(|(_, status)| status.role == "primary");
    let Some(report) = primaries.find_map(|(_, status)| Report::of(status)) else {
        return for_cluster(facts, |_| Outcome::skipped("no primary has answered"));
    };
    if let Some(error) = report.listing_error.as_ref().filter(|_| report.gap.is_none()) {
        return vec![match report.repository_error {
            Some(_) => Outcome::skipped("the primary cannot read the repository"),
            None => Outcome::warning(
                format!("the primary could not check the repository for gaps: {error}"),
                "remove the cause, which would also prevent a recovery; `primacy backup list` repeats the attempt",
            ),
        }];
    }
    let outcome = match (&report.gap, report.recent_gap(facts.now), report.recoverable.last()) {
        (Some(gap), ..) => Outcome::critical(
            format!("the newest commits cannot be recovered: {gap}"),
            "the primary takes a backup, which `primacy backup run` shows; find out what has removed the file",
        ),
        (None, Some(gap), _) => Outcome::warning(
            format!(
                "the time from about {} to {} cannot be recovered; later commits can",
                time_text(gap.from),
                time_text(gap.to)
            ),
            "find out why the repository lacks the segment that `primacy backup list` names; this warning ends after a day",
        ),
        (None, None, Some(period)) => Outcome::ok(format!(
            "a recovery is possible from {} to at least {}",
            time_text(period.from),
            time_text(period.to)
        )),
        (None, None, None) => Outcome::skipped(NOT_LISTED),
    };
    vec![outcome]
}

pub(super) fn history(facts: &Facts) -> Vec<Outcome> {
    let mut primaries = answering(facts).filter(|(_, status)| status.role == "primary");
    let Some(report) = primaries.find_map(|(_, status)| Report::of(status)) else {
        return for_cluster(facts, |_| Outcome::skipped("no primary has answered"));
    };
    vec![match report.other_writer {
        Some(evidence) => Outcome::critical(
            format!("another cluster writes to this cluster's stanza: {evidence}"),
            "move this cluster with `primacy backup setup --stanza NEW` before its next failover, which could otherwise end its \
             archiving (/usr/share/primacy/docs/operations/backups.md#two-clusters-in-one-stanza)",
        ),
        None if report.recoverable.is_empty() => Outcome::skipped(NOT_LISTED),
        None => Outcome::ok("only this cluster writes to its stanza"),
    }]
}

pub(super) fn checksums(facts: &Facts) -> Vec<Outcome> {
    for_cluster(facts, |report| match (&report.checks.error, report.checks.succeeded) {
        (Some(error), _) if report.is_damage_bypassed => Outcome::warning(
            format!("{error}. A later full backup is not affected"),
            "check the repository's storage; once the files are replaced or have expired, run `primacy backup verify --checksums`",
        ),
        (Some(error), _) if report.damage_found.is_some() => Outcome::critical(
            error,
            "the primary takes a full backup, which `primacy backup run` shows; check the repository's storage",
        ),
        (Some(error), _) => Outcome::warning(
            format!("the repository's checksums could not be checked: {error}"),
            "remove the cause, and run `primacy backup verify --checksums`",
        ),
        (None, Some(at)) => Outcome::ok(format!(
            "all files matched their checksums {} ago",
            period((facts.now - at).max(0) as f64)
        )),
        (None, None) => Outcome::skipped("`primacy backup verify --checksums` has not run"),
    })
}

pub(super) fn results(facts: &Facts) -> Vec<Outcome> {
    for_cluster(facts, |report| match failures(&report.backups, "backup", "run") {
        Some(failure) => failure,
        None if report.has_page_errors => Outcome::critical(
            "the newest backup has pages with a wrong checksum",
            "run `primacy backup verify` to find the relations, and check the primary's storage",
        ),
        None => Outcome::ok("no backup has failed since the last successful one"),
    })
}

pub(super) fn verification(facts: &Facts) -> Vec<Outcome> {
    for_cluster(facts, |report| {
        match (failures(&report.verifications, "verification", "verify"), report.verifications.succeeded) {
            (Some(failure), _) => failure.critical_if(true),
            (None, Some(at)) => {
                Outcome::ok(format!("a restore was verified {} ago", period((facts.now - at).max(0) as f64)))
            }
            (None, None) => Outcome::skipped("`primacy backup verify` has not run"),
        }
    })
}

pub(super) fn repository(facts: &Facts) -> Vec<Outcome> {
    let is_set_up = answering(facts).any(|(_, status)| Report::of(status).is_some());
    each_member(facts, |_, status| match Report::of(status) {
        None if is_set_up => Outcome::warning(
            "it has no managed backups, so as the primary it would archive nothing",
            "upgrade its agent, and check its configuration with `primacy validate`",
        ),
        None => Outcome::skipped(NOT_SET_UP),
        Some(Report { repository_error: Some(error), .. }) => Outcome::critical(
            error,
            "remove the cause; `primacy backup setup` checks all members (/usr/share/primacy/docs/operations/backups.md)",
        ),
        Some(Report { is_checked: false, .. }) => Outcome::unknown("the repository has not answered yet"),
        Some(_) => Outcome::ok("it can read the repository"),
    })
}

pub(super) fn copies(facts: &Facts) -> Vec<Outcome> {
    each_member(facts, |name, _| match facts.reports.get(name).and_then(|report| report.copies.as_ref()) {
        None => Outcome::skipped("its agent could not be asked"),
        Some(Err(reason)) => Outcome::unknown(reason),
        Some(Ok(copies)) if copies.is_empty() => Outcome::ok("it has no restored copy"),
        Some(Ok(copies)) => {
            let names: Vec<_> = copies.iter().map(|copy| copy.name.as_str()).collect();
            Outcome::warning(
                format!("restored copies use its disk space: {}", names.join(", ")),
                format!(
                    "when they are no longer needed, run `primacy restore --discard {}` on {name}",
                    names.join(" ")
                ),
            )
        }
    })
}
