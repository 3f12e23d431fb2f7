//! Applies a rule to each member, host or etcd member. A subject whose fact is missing yields an unknown outcome.

use crate::doctor::facts::{EtcdMetrics, Fact, Facts, HostReport};
use crate::doctor::outcome::Outcome;
use primacy_member::status::member::MemberStatus;
use std::collections::BTreeMap;

pub(super) const NO_MEMBER: &str = "no member answered";

fn each<'a, T: 'a, O: IntoIterator<Item = Outcome>>(
    subjects: impl Iterator<Item = (&'a String, &'a Fact<T>)>,
    rule: impl Fn(&str, &T) -> O,
) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for (name, fact) in subjects {
        match fact {
            Ok(value) => outcomes.extend(rule(name, value).into_iter().map(|outcome| outcome.about(name))),
            Err(reason) => outcomes.push(Outcome::unknown(reason).about(name)),
        }
    }
    outcomes
}

pub(super) fn each_member(facts: &Facts, rule: impl Fn(&str, &MemberStatus) -> Outcome) -> Vec<Outcome> {
    each(facts.members.iter().map(|member| (&member.name, &member.status)), |name, it| [rule(name, it)])
}

pub(super) fn each_host(facts: &Facts, rule: impl Fn(&HostReport) -> Vec<Outcome>) -> Vec<Outcome> {
    each(facts.hosts.iter().map(|host| (&host.name, &host.report)), |_, report| rule(report))
}

pub(super) fn each_etcd(facts: &Facts, rule: impl Fn(&EtcdMetrics) -> Outcome) -> Vec<Outcome> {
    match &facts.etcd.members {
        Ok(members) => each(members.iter().map(|it| (&it.name, &it.metrics)), |_, metrics| [rule(metrics)]),
        Err(reason) => vec![Outcome::unknown(reason)],
    }
}

/// The members that answered.
pub(super) fn answering(facts: &Facts) -> impl Iterator<Item = (&str, &MemberStatus)> {
    facts.members.iter().filter_map(|member| Some((member.name.as_str(), member.status.as_ref().ok()?)))
}

/// Compares the versions of `program` among the subjects.
pub(super) fn same_version<'a>(
    program: &str,
    versions: impl Iterator<Item = (&'a str, Fact<String>)>,
    remedy: &str,
) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    let mut by_version = BTreeMap::<String, Vec<&str>>::new();
    for (name, version) in versions {
        match version {
            Ok(version) => by_version.entry(version).or_default().push(name),
            Err(reason) => outcomes.push(Outcome::unknown(reason).about(name)),
        }
    }
    let listed: Vec<_> =
        by_version.iter().map(|(version, names)| format!("{version} ({})", names.join(", "))).collect();
    match listed.as_slice() {
        [] => {}
        [only] => outcomes.push(Outcome::ok(format!("{program} {only}"))),
        _ => outcomes.push(Outcome::warning(
            format!("the versions of {program} differ: {}", listed.join(", ")),
            remedy,
        )),
    }
    outcomes
}

/// Formats a period in the largest unit of which it has at least two.
pub(super) fn period(seconds: f64) -> String {
    let units = [(86_400.0, "days"), (3_600.0, "hours"), (60.0, "minutes")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= 2.0 * length).unwrap_or((1.0, "s"));
    format!("{:.0} {unit}", (seconds / length).floor())
}
