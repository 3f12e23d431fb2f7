//! `primacy doctor`.

use super::args::{DoctorArgs, Output};
use super::cluster::{settings, source};
use super::failure::{Code, Failure};
use super::terminal::{print, printable, tsv, yaml};
use primacy_api::doctor::collect;
use primacy_api::doctor::outcome::{Outcome, Verdict};
use primacy_api::doctor::rules::{Skip, judge};
use serde_json::json;
use std::collections::BTreeSet;

pub(super) async fn run(args: &DoctorArgs) -> Code {
    match examine(args).await {
        Ok(Verdict::Ok | Verdict::Skipped) => Code::Done,
        Ok(Verdict::Warning) => Code::NotDone,
        Ok(Verdict::Critical) => Code::Critical,
        Ok(Verdict::Unknown) => Code::Unknown,
        Err(Failure(_, message)) => Failure(Code::Unknown, message).report(),
    }
}

async fn examine(args: &DoctorArgs) -> Result<Verdict, Failure> {
    let skips: Result<Vec<_>, _> = args.skip.iter().map(|text| Skip::parse(text.trim())).collect();
    let skips = skips.map_err(Failure::not_done)?;
    let settings = settings(&args.shown.cluster)?;
    let facts = collect::facts(&source(&args.shown.cluster).snapshot(), &settings).await;
    let outcomes = judge(&facts, &skips);
    let document = json!({"scope": settings.scope, "status": worst(&outcomes), "checks": outcomes});
    print(&match args.shown.output {
        Output::Pretty => text(&settings.scope, &outcomes, args.verbose),
        Output::Json => document.to_string(),
        Output::Yaml => yaml(&document)?.trim_end().to_owned(),
        Output::Tsv => tsv(&["id", "status", "subject", "message", "remedy"], outcomes.iter().map(cells)),
    })?;
    Ok(worst(&outcomes))
}

fn worst(outcomes: &[Outcome]) -> Verdict {
    outcomes.iter().map(|outcome| outcome.status).fold(Verdict::Ok, Verdict::max)
}

fn cells(outcome: &Outcome) -> Vec<String> {
    let Outcome { id, status, subject, message, remedy, .. } = outcome.clone();
    let cells = [id.to_owned(), status.label().to_lowercase(), subject.unwrap_or_default(), message];
    cells.into_iter().chain([remedy.unwrap_or_default()]).map(|cell| printable(&cell)).collect()
}

/// The most checks that could not run for one reason and are named without `--verbose`.
const LISTED_CHECKS_MAX: usize = 4;

/// A summary line, which is all that many monitoring systems show, and then the findings, worst first.
fn text(scope: &str, outcomes: &[Outcome], verbose: bool) -> String {
    let mut shown: Vec<_> = outcomes
        .iter()
        .filter(|outcome| verbose || outcome.is_notable || outcome.status > Verdict::Ok)
        .collect();
    shown.sort_by_key(|outcome| std::cmp::Reverse(outcome.status));
    let mut groups: Vec<Vec<&Outcome>> = Vec::new();
    for outcome in shown {
        match groups.iter_mut().find(|group| belong_together(group[0], outcome)) {
            Some(group) => group.push(outcome),
            None => groups.push(vec![outcome]),
        }
    }
    let mut lines = vec![summary(scope, outcomes)];
    for group in groups {
        let first = group[0];
        let mut ids = listed(&group, |it| Some(it.id));
        if first.status == Verdict::Unknown && group.len() > LISTED_CHECKS_MAX && !verbose {
            ids = format!("{} and {} more", first.id, group.len() - 1);
        }
        let subjects = listed(&group, |it| it.subject.as_deref());
        let place = if subjects.is_empty() { String::new() } else { format!(" on {subjects}") };
        let label = first.status.label();
        let message = &first.message;
        lines.extend((first.status > Verdict::Ok || lines.len() == 1).then(String::new));
        lines.push(match first.status {
            Verdict::Unknown => format!("{label:8} could not check {ids}{place}"),
            Verdict::Ok | Verdict::Skipped => format!("{label:8} {ids}{place}: {message}"),
            Verdict::Warning | Verdict::Critical => format!("{label:8} {ids}{place}"),
        });
        lines.extend((first.status > Verdict::Ok).then(|| format!("{:8} {message}", "")));
        lines.extend(first.remedy.as_ref().map(|remedy| format!("{:8} Remedy: {remedy}", "")));
    }
    lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
}

/// One finding on several members is shown once, and so are all checks of a member that could not run for one reason.
fn belong_together(one: &Outcome, other: &Outcome) -> bool {
    let same_place =
        if one.status == Verdict::Unknown { one.subject == other.subject } else { one.id == other.id };
    same_place && (one.status, &one.message, &one.remedy) == (other.status, &other.message, &other.remedy)
}

fn listed<'a>(group: &[&'a Outcome], field: impl Fn(&'a Outcome) -> Option<&'a str>) -> String {
    let distinct: BTreeSet<_> = group.iter().filter_map(|outcome| field(outcome)).collect();
    distinct.into_iter().collect::<Vec<_>>().join(", ")
}

/// Counts each check once, under its worst verdict.
fn summary(scope: &str, outcomes: &[Outcome]) -> String {
    let verdicts: Vec<_> = outcomes
        .chunk_by(|a, b| a.id == b.id)
        .filter_map(|check| check.iter().map(|it| it.status).max())
        .collect();
    let counts = [
        (Verdict::Critical, "critical"),
        (Verdict::Warning, "with warnings"),
        (Verdict::Unknown, "could not run"),
        (Verdict::Ok, "passed"),
        (Verdict::Skipped, "skipped"),
    ]
    .map(|(verdict, words)| (verdicts.iter().filter(|other| **other == verdict).count(), words));
    let counts: Vec<_> =
        counts.iter().filter(|it| it.0 > 0).map(|(count, words)| format!("{count} {words}")).collect();
    format!("{}: cluster {scope}, {} checks: {}", worst(outcomes).label(), verdicts.len(), counts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(id: &'static str, status: Verdict, subject: &str, message: &str) -> Outcome {
        let remedy = (status > Verdict::Unknown).then(|| "fix it".to_owned());
        Outcome {
            id,
            status,
            subject: Some(subject.to_owned()),
            message: message.to_owned(),
            remedy,
            is_notable: false,
        }
    }

    #[test]
    fn healthy_cluster_needs_one_line() {
        let outcomes =
            [outcome("a.x", Verdict::Ok, "db1", "fine"), outcome("a.y", Verdict::Skipped, "db1", "off")];
        assert_eq!(text("c", &outcomes, false), "OK: cluster c, 2 checks: 1 passed, 1 skipped");
        assert!(
            text("c", &outcomes, true).ends_with("\n\nOK       a.x on db1: fine\nSKIPPED  a.y on db1: off")
        );
    }

    #[test]
    fn findings_are_merged_ranked_and_escaped() {
        let outcomes = [
            outcome("a.x", Verdict::Ok, "db1", "fine"),
            outcome("a.x", Verdict::Unknown, "db3", "down"),
            outcome("a.y", Verdict::Warning, "db1", "open\nOK"),
            outcome("a.y", Verdict::Warning, "db2", "open\nOK"),
            outcome("a.y", Verdict::Unknown, "db3", "down"),
        ];
        let expected = "WARNING: cluster c, 2 checks: 1 with warnings, 1 could not run\n\n\
                        WARNING  a.y on db1, db2\n         open\\nOK\n         Remedy: fix it\n\n\
                        UNKNOWN  could not check a.x, a.y on db3\n         down";
        assert_eq!(text("c", &outcomes, false), expected);
        assert_eq!(worst(&outcomes[..2]), Verdict::Unknown);
    }
}
