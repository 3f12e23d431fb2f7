//! Shows that the proof is not vacuous: failovers are reachable, and a property fails without any one condition.
//!
//! The tables give only the order of the steps. The solver finds their arguments.

use super::encode::{Domain, Encoder};
use super::query::{Execution, Expected, Query};
use super::source::{Sort, Source};
use anyhow::{Result, ensure};

/// Sequences that the tables abbreviate.
const PHRASES: [(&str, &str); 3] = [
    ("LEAD", "claim arm promote"),
    ("COMMIT", "follow write receive report acknowledge"),
    ("ELECT", "follow seal read"),
];

/// A name, steps that obey every condition, and what holds after them. Another member than the first leader is then the
/// primary.
const FAILOVERS: &[(&str, &str, &str)] = &[
    (
        "asynchronous-failover",
        "LEAD set_quorum read stop wait seal LEAD",
        "self.is_asynchronous(self.leader) && self.holds[self.leader] > 0",
    ),
    (
        "failover-after-failsafe-mode",
        "LEAD set_quorum read grant arm stop wait seal LEAD",
        "self.deadline[self.leader] > self.expiry[self.leader] && self.holds[self.leader] > 0",
    ),
    (
        "early-failover",
        "LEAD set_quorum set_standbys COMMIT ELECT seal LEAD",
        "!self.acknowledged.ends_by(0) && self.writes[self.leader] > 0 && self.listed[self.leader].size() == 2",
    ),
    (
        "failover-after-quorum-change",
        "LEAD set_quorum set_standbys COMMIT receive set_standbys set_quorum discard read seal LEAD",
        "!self.acknowledged.ends_by(0) && self.wal[self.leader].ends_by(0) && self.acks[self.leader] == 2",
    ),
    (
        "acknowledgement-after-failover",
        "LEAD set_quorum set_standbys follow write receive report ELECT LEAD acknowledge",
        "!self.acknowledged.ends_by(0)",
    ),
    (
        "synchronous-failover",
        "LEAD set_quorum set_standbys COMMIT ELECT stop wait LEAD",
        "!self.acknowledged.ends_by(0) && self.now >= self.expiry[self.leader]",
    ),
    (
        "forced-failover",
        "LEAD set_quorum stop force_claim arm promote",
        "self.guaranteed_from == self.epoch && self.leader == self.holder",
    ),
    ("switchover", "LEAD set_quorum set_standbys COMMIT stop release LEAD", "!self.acknowledged.ends_by(0)"),
];

/// A name, steps after which a suspended primary runs again, and what holds then.
const RESUMPTIONS: &[(&str, &str, &str)] = &[
    (
        "resumption-after-heartbeat",
        "LEAD set_quorum read stop wait seal heartbeat arm resume",
        "self.now > 0 && self.deadline[self.holder] <= self.expiry[self.holder]",
    ),
    (
        "resumption-after-grants",
        "LEAD set_quorum stop wait grant arm resume",
        "self.now > self.expiry[self.holder] && self.listed[self.holder].size() > 0",
    ),
];

/// For each condition, the steps after which two members can acknowledge commits without it.
const ONE_WRITER: &[(&str, &str)] = &[
    ("guard-stops-primary", "LEAD read wait LEAD"),
    ("operator-stops-primary", "LEAD force_claim arm promote"),
    ("epoch-increases", "LEAD set_quorum set_standbys seal read LEAD withdraw follow"),
    ("store-keeps-writes", "LEAD recover_store LEAD"),
    ("claimant-is-not-writable", "LEAD claim read wait LEAD"),
    ("claim-compares-seals", "LEAD set_quorum set_standbys follow read LEAD"),
    ("claim-compares-heartbeat", "wait LEAD LEAD"),
    ("early-failover-is-synchronous", "LEAD set_quorum seal read LEAD"),
    ("early-failover-follows-activation", "claim set_quorum LEAD seal read LEAD"),
    ("enough-seals", "LEAD set_quorum grant arm read wait LEAD"),
    ("heartbeat-compares-lease", "claim release LEAD heartbeat arm promote"),
    ("ttl-covers-deadline", "LEAD heartbeat read wait LEAD"),
    ("release-follows-stop", "LEAD release LEAD"),
    ("no-grant-while-sealed", "LEAD set_quorum seal grant arm read wait LEAD"),
    ("grants-follow-activation", "LEAD read wait LEAD"),
    ("grants-cover-deadline", "LEAD set_quorum arm read wait seal LEAD"),
    ("enough-grants", "LEAD set_quorum arm read wait seal LEAD"),
    ("promotion-needs-lease", "claim arm release LEAD promote"),
    ("promotion-needs-guard", "claim read wait LEAD promote"),
    ("resumption-needs-lease", "LEAD stop release LEAD resume"),
    ("resumption-needs-renewal", "LEAD stop read wait LEAD resume"),
    ("no-seal-while-streaming", "LEAD set_quorum set_standbys follow seal read LEAD"),
    ("no-seal-while-granted", "LEAD set_quorum grant arm read wait seal LEAD"),
    ("withdrawal-compares-lease", "LEAD set_quorum set_standbys seal read LEAD withdraw follow"),
    ("no-streaming-while-sealed", "LEAD set_quorum set_standbys seal follow read LEAD"),
    ("quorum-covers-standbys", "LEAD set_quorum seal read LEAD"),
    ("standbys-cover-quorum", "LEAD set_quorum set_standbys seal read LEAD"),
];

/// In the synchronous modes, failsafe grants are needed only for this property.
const FENCING: &[(&str, &str)] =
    &[("no-grant-while-sealed", "LEAD set_quorum seal read claim grant arm wait")];

/// For each condition, the steps after which the primary lacks an acknowledged commit without it.
const DURABILITY: &[(&str, &str)] = &[
    ("wal-promotion-needs-eligibility", "LEAD set_quorum write acknowledge stop release LEAD"),
    ("wal-promotion-keeps-directory", "LEAD set_quorum write acknowledge discard promote"),
    ("wal-seal-from-listed-directory", "LEAD set_quorum set_standbys COMMIT discard ELECT LEAD"),
    (
        "wal-activation-needs-eligibility",
        "LEAD set_quorum write acknowledge stop release claim set_quorum LEAD",
    ),
    ("wal-leader-keeps-directory", "LEAD set_quorum write acknowledge discard set_quorum LEAD"),
    ("wal-replicas-caught-up", "LEAD set_quorum write acknowledge set_standbys set_quorum seal read LEAD"),
    ("wal-enough-replicas", "LEAD set_quorum write acknowledge set_standbys set_quorum seal read LEAD"),
    ("wal-commits-await-activation", "LEAD COMMIT stop release LEAD"),
    ("wal-written-on-own-timeline", "LEAD set_quorum write acknowledge stop release write LEAD"),
    ("wal-received-in-order", "LEAD set_quorum write acknowledge stop release receive LEAD"),
    ("wal-commits-wait-for-standbys", "LEAD set_quorum write acknowledge seal read LEAD"),
    ("wal-flushed-on-primary", "LEAD set_quorum acknowledge"),
    ("wal-flushed-on-standby", "LEAD set_quorum set_standbys follow write report acknowledge ELECT LEAD"),
    ("wal-commits-wait-for-reports", "LEAD set_quorum set_standbys write acknowledge seal read LEAD"),
    (
        "wal-reported-while-streaming",
        "LEAD set_quorum set_standbys seal write receive report acknowledge read LEAD",
    ),
    (
        "wal-reports-from-listed-directory",
        "LEAD follow write receive report discard set_quorum set_standbys acknowledge ELECT LEAD",
    ),
    ("wal-acknowledged-in-order", "LEAD set_quorum write acknowledge acknowledge stop release LEAD"),
    ("wal-kept-by-storage", "LEAD set_quorum write acknowledge write"),
];

pub(super) fn queries(source: &Source) -> Result<Vec<Query>> {
    ensure_complete(source)?;
    let mut queries = Vec::new();
    for (name, steps, goal) in FAILOVERS {
        let has_predecessor = "!all(|m| m == self.holder || self.activated[m] == 0)";
        let goal = format!("{has_predecessor} && self.writes[self.holder] > 0 && {goal}");
        queries.push(search(source, format!("reachable/{name}"), steps, &goal, None)?);
    }
    for (name, steps, goal) in RESUMPTIONS {
        let goal = format!("self.writes[self.holder] > 0 && {goal}");
        queries.push(search(source, format!("reachable/{name}"), steps, &goal, None)?);
    }
    for (property, table) in [("one_writer", ONE_WRITER), ("fencing", FENCING), ("durability", DURABILITY)] {
        for (dropped, steps) in table {
            let suffix = if property == "fencing" { "/fencing" } else { "" };
            let (name, goal) = (format!("without/{dropped}{suffix}"), format!("!self.{property}()"));
            queries.push(search(source, name, steps, &goal, Some((dropped, property)))?);
        }
    }
    Ok(queries)
}

fn ensure_complete(source: &Source) -> Result<()> {
    let mut encoder = Encoder::new(source, Domain::Unbounded);
    source.steps().try_for_each(|step| encoder.step(step).map(drop))?;
    for (name, _) in encoder.conditions {
        let is_listed = ONE_WRITER.iter().chain(DURABILITY).any(|(listed, _)| *listed == name);
        ensure!(is_listed, "the condition {name} has no counterexample; add one to {}", file!());
    }
    Ok(())
}

fn search(
    source: &Source,
    name: String,
    order: &str,
    goal: &str,
    violation: Option<(&'static str, &'static str)>,
) -> Result<Query> {
    let order = PHRASES.iter().fold(order.to_owned(), |order, (word, steps)| order.replace(word, steps));
    let (mut encoder, mut symbols, mut steps) =
        (Encoder::new(source, Domain::Bounded), Vec::new(), Vec::new());
    for step in order.split(' ') {
        let step = source.method(step)?;
        let arguments = encoder.step(step)?;
        for ((parameter, sort), value) in step.parameters.iter().zip(&arguments) {
            encoder.assert(&plausible(parameter, sort, value, &arguments[0]));
        }
        symbols.extend(arguments);
        steps.push((step.name.clone(), step.parameters.clone()));
    }
    let dropped = violation.map(|(dropped, _)| dropped);
    encoder.assert_conditions(|condition| Some(condition) != dropped);
    let goal = encoder.predicate(goal)?;
    encoder.assert(&goal);
    let expected = Expected::Execution(Execution { steps, violation });
    Ok(Query { name, scripts: vec![encoder.script], symbols, expected })
}

/// Restricts an argument of a step of `member` to what can occur in a real cluster. The proof holds without these restrictions.
fn plausible(parameter: &str, sort: &Sort, value: &str, member: &str) -> String {
    match (parameter, sort) {
        ("listed" | "standbys" | "replicas" | "grantors", _) => format!("(not (has {value} {member}))"),
        ("to" | "source", _) => format!("(distinct {value} {member})"),
        ("ttl", _) => format!("(<= 1 {value} 5)"),
        ("epoch" | "acks" | "needed", _) => format!("(<= {value} 3)"),
        (_, Sort::Natural) => format!("(<= {value} 20)"),
        _ => "true".into(),
    }
}
