//! The rule for the outage after a crash of a busy primary.

use super::subjects::{NO_MEMBER, answering};
use crate::doctor::crash::{CrashHandling, Reaction};
use crate::doctor::facts::Facts;
use crate::doctor::outcome::Outcome;
use primacy_member::status::member::MemberStatus;

const IN_PLACE: &str = "a crash of the primary under load is recovered in place";

const NO_REPORT: &str = "its agent does not answer /diagnostics";

/// A recovery in place that the operator has chosen, or that another check reports, is no finding.
pub(super) fn crash(facts: &Facts) -> Vec<Outcome> {
    let Some((leader, primary)) = answering(facts).find(|(_, status)| status.role == "primary") else {
        return vec![without_primary(facts)];
    };
    let Some(handling) = handling_of(facts, leader) else {
        return vec![Outcome::skipped(NO_REPORT).about(leader)];
    };
    if let Some(outcome) = chosen_reaction(facts, handling) {
        return vec![outcome];
    }
    let involved = handling.electable.iter().map(String::as_str).chain([leader]);
    let mut outcomes: Vec<_> = involved.flat_map(|name| obstacles(facts, name)).collect();
    if outcomes.is_empty() {
        outcomes.push(with_data(primary));
    }
    outcomes
}

/// The findings for a member that must send or receive the crashed primary's last WAL.
fn obstacles(facts: &Facts, name: &str) -> Vec<Outcome> {
    let Some(handling) = handling_of(facts, name) else {
        return vec![Outcome::unknown(NO_REPORT).about(name)];
    };
    let mut outcomes = Vec::new();
    for obstacle in &handling.obstacles {
        let message = format!(
            "{IN_PLACE}, which takes longer than a failover: the standbys cannot get its last WAL, because {}",
            obstacle.cause
        );
        let remedy = format!(
            "{} (/usr/share/primacy/docs/concepts/failover.md, \"Crash of a busy primary\")",
            obstacle.remedy
        );
        outcomes.push(Outcome::warning(message, remedy).about(name));
    }
    outcomes
}

fn handling_of<'a>(facts: &'a Facts, name: &str) -> Option<&'a CrashHandling> {
    facts.reports.get(name)?.crash.as_ref()
}

fn without_primary(facts: &Facts) -> Outcome {
    if answering(facts).any(|(_, status)| status.role == "standby_leader") {
        Outcome::skipped("this is a standby cluster")
    } else if facts.members.is_empty() {
        Outcome::unknown(NO_MEMBER)
    } else {
        Outcome::unknown("no primary answered")
    }
}

/// The outcome if the cluster's settings or size decide; `None` if they allow a failover.
fn chosen_reaction(facts: &Facts, primary: &CrashHandling) -> Option<Outcome> {
    if facts.config.as_ref().is_ok_and(|config| config.maintenance.is_some()) {
        return Some(Outcome::ok("a crash of the primary causes no failover in maintenance mode"));
    }
    let standbys = primary.electable.len();
    let reason = match primary.reaction {
        Reaction::FailsOverAtOnce => {
            return Some(Outcome::ok(
                "a crash of the primary causes a failover, because primary_start_timeout is 0",
            ));
        }
        Reaction::AwaitsStartTimeout => {
            "primary_start_timeout is set; without it, a failover can be chosen".to_owned()
        }
        Reaction::LacksEarlyFailover => "primacy.early_failover is false".to_owned(),
        Reaction::FailsOverIfFaster if primary.acks == 0 => "a failover needs synchronous_mode".to_owned(),
        Reaction::FailsOverIfFaster if standbys <= primary.acks => {
            format!("a failover needs {} eligible standbys, and the cluster has {standbys}", primary.acks + 1)
        }
        Reaction::FailsOverIfFaster => return None,
    };
    Some(Outcome::ok(format!("{IN_PLACE}, because {reason}")))
}

fn with_data(primary: &MemberStatus) -> Outcome {
    if !primary.synchronous_commit.is_empty() {
        Outcome::ok(format!("{IN_PLACE}, because synchronous_commit is lowered; see cluster.replication"))
    } else if !primary.unreplicated_slots.is_empty() {
        Outcome::ok(format!("{IN_PLACE}, because a failover would lose a slot; see cluster.slots"))
    } else {
        Outcome::ok("a crash of the primary under load causes a failover if that is faster than its recovery")
    }
}
