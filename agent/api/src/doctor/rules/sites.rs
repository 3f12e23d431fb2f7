//! Whether the cluster would survive the loss of each site now.

use super::cluster::{is_primary, is_streaming};
use super::subjects::{NO_MEMBER, answering};
use crate::doctor::facts::Facts;
use crate::doctor::outcome::Outcome;
use crate::doctor::sites::SiteFacts;
use primacy_core::Name;
use primacy_core::policy::sites::{Cluster, CrossSite, Weakness};
use primacy_member::settings::STORE;
use std::collections::{BTreeMap, BTreeSet};

const PAGE: &str = "/usr/share/primacy/docs/operations/sites.md";

pub(super) fn sites(facts: &Facts) -> Vec<Outcome> {
    if let Err(reason) = &facts.leader {
        return vec![Outcome::unknown(reason)];
    }
    if answering(facts).next().is_none() {
        return vec![Outcome::unknown(NO_MEMBER)];
    }
    let Some(stored) = &facts.sites else {
        return vec![Outcome::skipped("the dynamic configuration is missing or invalid")];
    };
    let voters = voters(facts);
    let members = facts.members.iter().map(|member| Name::from(member.name.as_str()));
    let hosts: BTreeSet<Name> = members.chain(voters.keys().cloned()).collect();
    let names: BTreeSet<&str> = hosts.iter().filter_map(|name| stored.sites.of(name)).collect();
    if names.is_empty() {
        return vec![without_sites(stored)];
    }
    let unplaced = hosts.iter().filter(|name| stored.sites.of(name).is_none());
    let mut outcomes: Vec<Outcome> = unplaced
        .map(|name| {
            let remedy =
                "set `site` in its configuration file; then reload a member's agent, or restart a witness's";
            Outcome::warning("it has no site, so it never counts as a host in another site", remedy)
                .about(name.as_str())
        })
        .collect();
    outcomes.extend(misspellings(&names));
    let lost: Vec<Outcome> = names.iter().filter_map(|site| lost_site(facts, stored, &hosts, site)).collect();
    if !lost.is_empty() {
        // The weaknesses of the other sites would only repeat this.
        return [outcomes, lost].concat();
    }
    let has_primary =
        |leader: &Name| answering(facts).any(|(name, status)| name == leader.as_str() && is_primary(status));
    match stored.record.as_ref().filter(|record| has_primary(&record.leader)) {
        _ if names.len() == 1 => outcomes.extend(names.iter().map(|site| {
            let remedy = format!("add hosts in two other sites with `primacy join --site` ({PAGE})");
            Outcome::warning(
                "no host is known to be in another site, so the loss of this one stops the cluster",
                remedy,
            )
            .about(site)
        })),
        None => outcomes.push(Outcome::unknown("the leader does not answer as the primary")),
        Some(record) => {
            let mut cluster = Cluster::new(&stored.sites, &stored.config, record);
            cluster.is_strict = stored.is_strict;
            cluster.running =
                answering(facts).filter(|(_, it)| is_streaming(it)).map(|(name, _)| name.into()).collect();
            cluster.promotable.clone_from(&stored.promotable);
            cluster.acknowledging.clone_from(&stored.acknowledging);
            cluster.voters = voters;
            let is_paused = facts.config.as_ref().is_ok_and(|config| config.maintenance.is_some());
            outcomes.extend(names.iter().map(|site| judge(&cluster, site, is_paused).about(site)));
        }
    }
    outcomes
}

/// The finding for a site in which neither an agent nor an etcd member is known to run.
fn lost_site(facts: &Facts, stored: &SiteFacts, hosts: &BTreeSet<Name>, site: &str) -> Option<Outcome> {
    let is_running = |name: &str| {
        let mut members = facts.members.iter().filter(|member| member.name == name);
        let mut etcd = facts.etcd.members.iter().flatten().filter(|member| member.name == name);
        members.any(|member| member.status.is_ok() || member.is_registered == Some(true))
            || etcd.any(|member| member.status.is_ok())
    };
    let names: Vec<&str> =
        hosts.iter().filter(|name| stored.sites.of(name) == Some(site)).map(Name::as_str).collect();
    if names.iter().any(|name| is_running(name)) {
        return None;
    }
    let finding = Outcome::warning(
        format!("the site is down or cut off: none of its hosts answers ({})", names.join(", ")),
        format!("restore the site; until then, the cluster may not survive the loss of another one ({PAGE})"),
    );
    Some(finding.about(site))
}

/// A misspelled name counts as another site, so a local standby could acknowledge commits alone.
fn misspellings(names: &BTreeSet<&str>) -> Vec<Outcome> {
    let mut seen = BTreeMap::new();
    let mut outcomes = Vec::new();
    for name in names {
        let letters: String = name.to_lowercase().chars().filter(|it| it.is_alphanumeric()).collect();
        if let Some(other) = seen.insert(letters, name) {
            let message =
                format!("{other:?} and {name:?} count as different sites, so commits may stay in one place");
            let remedy = "spell `site` the same way on all hosts of a site; `primacy list` shows the names";
            outcomes.push(Outcome::warning(message, remedy).about(other));
        }
    }
    outcomes
}

fn without_sites(stored: &SiteFacts) -> Outcome {
    let mode = stored.sites.cross_site;
    if !stored.has_mode || mode == CrossSite::Any {
        return Outcome::skipped("no member has a site");
    }
    Outcome::warning(
        format!("synchronous_cross_site is {}, but has no effect, because no member has a site", mode.name()),
        format!("set `site` in each member's configuration file, and run `primacy reload` ({PAGE})"),
    )
}

/// The voters of managed etcd, and whether each works. The sites of another store's servers are unknown.
fn voters(facts: &Facts) -> BTreeMap<Name, bool> {
    let members =
        facts.etcd.members.iter().flatten().filter(|member| facts.etcd.is_managed && !member.is_learner);
    members
        .map(|member| (member.name.as_str().into(), member.status.as_ref().is_ok_and(|it| it.has_leader)))
        .collect()
}

fn judge(cluster: &Cluster<'_>, site: &str, is_paused: bool) -> Outcome {
    let has_primary = cluster.sites.of(&cluster.record.leader) == Some(site);
    let mut findings: Vec<Finding> = cluster.weaknesses(site).iter().map(|it| explain(cluster, it)).collect();
    if has_primary && is_paused {
        findings.push(Finding {
            reason: "maintenance mode prevents a failover".to_owned(),
            remedy: "run `primacy resume`".to_owned(),
        });
    }
    if findings.is_empty() {
        let effect =
            if has_primary { "another site takes over with every commit" } else { "the primary continues" };
        let proviso = if cluster.voters.is_empty() {
            format!(", provided that {STORE} keeps its quorum")
        } else {
            String::new()
        };
        return Outcome::ok(format!("the cluster survives the loss of this site: {effect}{proviso}"));
    }
    let reasons: Vec<&str> = findings.iter().map(|finding| finding.reason.as_str()).collect();
    let remedies: Vec<&str> = findings.iter().map(|finding| finding.remedy.as_str()).collect();
    Outcome::warning(
        format!("the cluster does not survive the loss of this site: {}", reasons.join("; ")),
        format!("{} ({PAGE})", remedies.join("; ")),
    )
}

struct Finding {
    reason: String,
    remedy: String,
}

fn explain(cluster: &Cluster<'_>, weakness: &Weakness) -> Finding {
    const REPAIR: &str = "start or add a standby in another site, or wait until it has caught up; it must have neither a replay \
        delay nor the tags nofailover, nosync or replicatefrom";
    let list = |names: &[Name]| names.iter().map(Name::as_str).collect::<Vec<_>>().join(", ");
    let finding = |reason: String, remedy: &str| Finding { reason, remedy: remedy.to_owned() };
    let mode = cluster.sites.cross_site;
    match weakness {
        Weakness::StoreQuorum { remaining, needed } => finding(
            format!("etcd needs {needed} voters, and only {remaining} work in other sites"),
            if cluster.voters.keys().any(|name| cluster.sites.of(name).is_none()) {
                "set `site` on every host"
            } else if cluster.voters.values().all(|works| *works) {
                "add a host in a third site with `primacy join --site`; with --witness, it stores no database"
            } else {
                "start the etcd members that are down, or run `primacy etcd remove NAME` so that another host of that site joins"
            },
        ),
        Weakness::LocalCommits { standbys } => finding(
            format!("a commit can be acknowledged by {} without reaching another site", list(standbys)),
            if mode.wants_remote() {
                REPAIR
            } else {
                "run `primacy edit-config --set synchronous_cross_site=prefer_remote`"
            },
        ),
        Weakness::MissingSeals { standbys } => finding(
            format!("an election would wait for {}, which does not stream", list(standbys)),
            "start that standby, or wait until the primary has stopped counting it",
        ),
        Weakness::Asynchronous => finding(
            "replication is asynchronous, so the failover can lose acknowledged commits".to_owned(),
            "run `primacy edit-config --set synchronous_mode=quorum --set synchronous_cross_site=prefer_remote`",
        ),
        Weakness::CommitsBlock { remaining, needed } => finding(
            format!(
                "commits would block, because {} leaves {remaining} of the {needed} that synchronous_mode_strict needs as synchronous standbys",
                mode.name()
            ),
            if mode == CrossSite::PreferRemote {
                "add a standby, lower synchronous_node_count, or turn off synchronous_mode_strict"
            } else {
                "add a standby, use synchronous_cross_site=prefer_remote, or turn off synchronous_mode_strict"
            },
        ),
        _ => finding("no standby in another site can be elected".to_owned(), REPAIR),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_differ_only_in_case_or_punctuation_are_reported() {
        assert_eq!(misspellings(&["east", "East", "dc-1", "dc_1", "west"].into()).len(), 2);
        assert!(misspellings(&["eu-west-1a", "eu-west-1b", "eu-west-2a"].into()).is_empty());
    }
}
