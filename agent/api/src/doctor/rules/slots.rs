//! Rules for what a failover does not carry over: replication slots without a copy, and unlogged tables.

use super::subjects::answering;
use crate::doctor::facts::Facts;
use crate::doctor::outcome::Outcome;
use primacy_member::status::member::MemberStatus;

/// Only a primary knows its slots and tables.
fn unless_leaderless(facts: &Facts, findings: Vec<Outcome>, passed: &str) -> Vec<Outcome> {
    let is_led = answering(facts).any(|(_, it)| ["primary", "standby_leader"].contains(&it.role.as_str()));
    match (findings.is_empty(), is_led) {
        (false, _) => findings,
        (true, true) => vec![Outcome::ok(passed)],
        (true, false) => vec![Outcome::unknown("no primary answered")],
    }
}

pub(super) fn slots(facts: &Facts) -> Vec<Outcome> {
    let mut findings = Vec::new();
    for (name, status) in answering(facts) {
        if !status.unreplicated_slots.is_empty() {
            let slots = status.unreplicated_slots.join(", ");
            let finding = Outcome::warning(
                format!(
                    "a failover may lose these replication slots, because a standby has no copy: {slots}"
                ),
                "a new slot is copied within a minute; if this lasts, see /usr/share/primacy/docs/operations/slots.md, \"Other slots\", or drop those that are unused",
            );
            findings.push(finding.about(name));
        }
        let unready = status.logical_slots.iter().filter_map(|(slot, it)| logical(name, status, slot, it));
        findings.extend(unready.map(|finding| finding.about(name)));
    }
    unless_leaderless(facts, findings, "no replication slot is known to lack a copy")
}

fn logical(name: &str, status: &MemberStatus, slot: &str, health: &str) -> Option<Outcome> {
    let see_log = "see its agent's log, and /usr/share/primacy/docs/operations/slots.md, \"Errors\"";
    Some(match health {
        "ready" => return None,
        "awaits_restart" => Outcome::warning(
            format!("a failover to it would lose logical slot {slot}, whose copy needs a restart"),
            format!(
                "if this lasts, run `primacy restart {name}`; commits pause if it is the only synchronous standby"
            ),
        ),
        _ if status.role == "primary" => {
            Outcome::warning(format!("logical slot {slot} is {health}"), see_log)
                .critical_if(health != "missing")
        }
        _ => Outcome::warning(format!("its copy of logical slot {slot} is {health}"), see_log),
    })
}

pub(super) fn unlogged(facts: &Facts) -> Vec<Outcome> {
    if facts.config.as_ref().is_ok_and(|config| !config.is_synchronous) {
        return vec![Outcome::skipped("replication is asynchronous")];
    }
    if facts.config.as_ref().is_ok_and(|config| config.expendable_unlogged_tables) {
        return vec![Outcome::skipped("primacy.expendable_unlogged_tables is set")];
    }
    let databases = answering(facts).flat_map(|(_, status)| &status.unlogged_tables);
    let findings = databases.map(|(database, count)| {
        Outcome::warning(
            format!(
                "a failover empties unlogged tables, and a switchover needs --accept-loss; database {database} has {count}"
            ),
            "use ALTER TABLE ... SET LOGGED, or set primacy.expendable_unlogged_tables with `primacy edit-config`",
        )
    });
    unless_leaderless(facts, findings.collect(), "no unlogged table was found")
}
