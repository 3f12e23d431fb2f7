//! Rules for each agent: the errors in its log, and its configuration file.

use super::subjects::each_host;
use crate::doctor::facts::Facts;
use crate::doctor::outcome::Outcome;
use primacy_store::records::bootstrap_edits;

pub(super) fn errors(facts: &Facts) -> Vec<Outcome> {
    let remedy = "correct the cause; the finding can outlast it (/usr/share/primacy/docs/operations/doctor.md, \"Standing errors\")";
    each_host(facts, |report| match report.errors.as_deref() {
        None => vec![Outcome::unknown("its agent does not answer")],
        Some([]) => vec![Outcome::ok("its agent logs no error")],
        Some(all) => {
            all.iter().map(|error| Outcome::warning(format!("its agent logs: {error}"), remedy)).collect()
        }
    })
    .into_iter()
    .filter(|outcome| facts.witnesses.iter().all(|(name, _)| outcome.subject.as_ref() != Some(name)))
    .chain(facts.witnesses.iter().map(|(name, count)| {
        match count {
            Err(reason) => Outcome::unknown(reason),
            Ok(0) => Outcome::ok("its agent logs no error"),
            Ok(_) => Outcome::warning(
                "its agent logs an error",
                format!("read the log on that host, and {remedy}"),
            ),
        }
        .about(name)
    }))
    .collect()
}

pub(super) fn bootstrap(facts: &Facts) -> Vec<Outcome> {
    each_host(facts, |report| {
        vec![match &report.bootstrap_edits {
            None => Outcome::skipped("it is a witness"),
            Some(Err(reason)) => Outcome::unknown(reason),
            Some(Ok(keys)) if keys.is_empty() => {
                Outcome::ok("bootstrap.dcs has no edit that the cluster lacks")
            }
            Some(Ok(keys)) => Outcome::warning(bootstrap_edits::describe(keys), bootstrap_edits::REMEDY),
        }]
    })
}
