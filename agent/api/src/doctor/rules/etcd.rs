//! Rules for etcd's members and network.

use super::subjects::{each_etcd, period, same_version};
use crate::doctor::facts::{EtcdMember, Facts};
use crate::doctor::outcome::Outcome;
use primacy_core::Span;
use primacy_core::policy::etcd::timing::Timeouts;
use primacy_core::policy::etcd::version::{self, Version};
use primacy_features::managed_etcd::DAMAGE_HINT;
use primacy_member::settings::STORE;
use primacy_store::records::split;
use std::collections::BTreeSet;
use std::time::Duration;

/// etcd's default `--election-timeout`.
const DEFAULT_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// An election timeout below this many round trips is reported. etcd's tuning guide recommends twice as many.
const ROUND_TRIPS_MIN: u32 = 5;

/// Fewer leader changes than this can come from restarts and switchovers alone.
const LEADER_CHANGES_MIN: f64 = 10.0;

fn with_members(facts: &Facts, rule: impl Fn(&[EtcdMember]) -> Vec<Outcome>) -> Vec<Outcome> {
    facts.etcd.members.as_ref().map_or_else(|reason| vec![Outcome::unknown(reason)], |members| rule(members))
}

fn is_working(member: &EtcdMember) -> bool {
    member.status.as_ref().is_ok_and(|status| status.has_leader)
}

pub(super) fn members(facts: &Facts) -> Vec<Outcome> {
    let is_managed = facts.etcd.is_managed;
    let members = match &facts.etcd.members {
        Ok(members) => members,
        // A proxy, or a user without the privilege, can read keys but not the member list.
        Err(reason) if facts.etcd.read_latency.is_ok() => return vec![Outcome::unknown(reason)],
        Err(reason) => {
            let start = if is_managed {
                "start the agents, which start etcd, and read their logs"
            } else {
                "start etcd"
            };
            let remedy = format!(
                "{start}, or correct etcd3.hosts and the TLS files; no failover is possible meanwhile"
            );
            return vec![Outcome::critical(reason, remedy)];
        }
    };
    let judge = |member: &EtcdMember| match &member.status {
        Err(reason) if facts.split.contains(&member.name) => {
            Outcome::warning(format!("this etcd member is down: {reason}"), split::HINT)
        }
        Err(reason) if is_managed => Outcome::warning(
            format!("this etcd member is down: {reason}"),
            format!(
                "start the agent on its host; if the host is lost and etcd has a quorum, run `primacy etcd remove {}`",
                member.name
            ),
        ),
        Err(reason) => Outcome::warning(
            format!("this etcd member is down: {reason}"),
            "start it; if its host is lost, replace it with `etcdctl member remove` and `etcdctl member add`",
        ),
        Ok(_) if member.differs => {
            Outcome::critical("the keys of this etcd member differ from those of another", DAMAGE_HINT)
        }
        Ok(status) if !status.has_leader => Outcome::warning(
            "this etcd member knows no etcd leader",
            "start the other etcd members, and check that it reaches their peer ports",
        ),
        Ok(_) => Outcome::ok(if member.is_learner { "learner" } else { "voting member" }),
    };
    members.iter().map(|member| judge(member).about(&member.name)).collect()
}

pub(super) fn redundancy(facts: &Facts) -> Vec<Outcome> {
    with_members(facts, |members| {
        let voters = members.iter().filter(|member| !member.is_learner);
        let total = voters.clone().count();
        let working = voters.filter(|it| is_working(it)).count();
        let counted = format!("{working} of {total} voting members are working");
        let (add, recover) = if facts.etcd.is_managed {
            (
                "add hosts or a witness (`primacy token` prints the command)",
                "see /usr/share/primacy/docs/operations/runbook.md, \"etcd has no quorum\"",
            )
        } else {
            ("add etcd members", "see /usr/share/primacy/docs/operations/runbook.md, \"etcd lost its data\"")
        };
        vec![match working.checked_sub(total / 2 + 1) {
            // A successful linearizable read proves a quorum, whichever members this host reaches.
            None if facts.etcd.read_latency.is_ok() => {
                Outcome::unknown("etcd has a quorum, but this host reaches too few of its members")
            }
            None => Outcome::critical(
                format!("etcd has no quorum, so no failover is possible: {counted}"),
                format!("start the etcd members that are down; if they are lost for good, {recover}"),
            ),
            Some(0) => Outcome::warning(
                format!("etcd tolerates no further failure: {counted}"),
                match total {
                    ..3 => format!("{add} until there are three"),
                    _ => "repair or replace the etcd members that are down".to_owned(),
                },
            ),
            Some(_) => Outcome::ok(counted),
        }]
    })
}

pub(super) fn alarms(facts: &Facts) -> Vec<Outcome> {
    with_members(facts, |members| {
        // Alarms are replicated, so any member that answers lists all of them.
        let statuses: Vec<_> = members.iter().filter_map(|member| member.status.as_ref().ok()).collect();
        let alarms: BTreeSet<_> = statuses.iter().flat_map(|status| &status.alarms).collect();
        match (statuses.is_empty(), alarms.is_empty()) {
            (true, _) => vec![Outcome::unknown("no etcd member answered")],
            (false, true) => vec![Outcome::ok("no alarm is raised")],
            (false, false) => alarms.into_iter().map(|text| alarm(text, facts.etcd.is_managed)).collect(),
        }
    })
}

fn alarm(text: &str, is_managed: bool) -> Outcome {
    let remedy = match (text.contains("NOSPACE"), is_managed) {
        (true, true) => "run `primacy etcd defrag`, and see the agents' logs if the alarm stays",
        (true, false) => {
            "run `etcdctl compact`, `etcdctl defrag` and `etcdctl alarm disarm` (/usr/share/primacy/docs/operations/etcd.md, \"etcd is \
             full\")"
        }
        (false, _) => {
            "replace the etcd member that `etcdctl alarm list` names, then run `etcdctl alarm disarm`"
        }
    };
    Outcome::critical(format!("etcd rejects writes because of the alarm {text}"), remedy)
}

pub(super) fn latency(facts: &Facts) -> Vec<Outcome> {
    let (latency, config) = match (&facts.etcd.read_latency, &facts.config) {
        (Ok(latency), Ok(config)) => (*latency, config),
        (Err(reason), _) | (_, Err(reason)) => return vec![Outcome::unknown(reason)],
    };
    let timeout = config.timing.request_timeout;
    let message = format!(
        "a read of {STORE} from this host takes {} ms; with a ttl of {} s, requests time out after {} ms",
        latency.as_millis(),
        config.timing.ttl_seconds,
        timeout.as_millis()
    );
    // A heartbeat also waits for etcd's disks, so a read must leave a margin.
    let needed = latency * 3 / 2;
    if needed <= timeout {
        return vec![Outcome::ok(message)];
    }
    let remedy = match config.longer_timings.iter().find(|timing| timing.request_timeout >= needed) {
        Some(timing) => format!("run `primacy edit-config --set ttl={}`", timing.ttl_seconds),
        None => {
            format!("no ttl is long enough; reduce the load on {STORE}, or move it closer to the members")
        }
    };
    vec![Outcome::warning(message, remedy).critical_if(latency > timeout)]
}

pub(super) fn elections(facts: &Facts) -> Vec<Outcome> {
    let members = facts.etcd.members.as_deref().unwrap_or_default();
    if members.len() == 1 {
        return vec![Outcome::skipped("etcd has a single member")];
    }
    let is_between_members = members.iter().any(|member| member.is_local);
    each_etcd(facts, |metrics| {
        let round_trip = metrics.round_trip;
        let timeout = facts.etcd.election_timeout.unwrap_or(DEFAULT_ELECTION_TIMEOUT);
        let is_slow = round_trip * ROUND_TRIPS_MIN > timeout;
        let trip = format!("a round trip from this host takes {} ms", round_trip.as_millis());
        let remedy = match (is_slow, facts.etcd.is_managed) {
            (false, _) => "check the etcd hosts for packet loss, CPU starvation and slow disks".to_owned(),
            (true, true) => {
                "keep all agents running, because they adjust etcd's timeouts; see their logs if this persists".to_owned()
            }
            (true, false) => {
                let suited = Timeouts::suited_to(Span::millis(round_trip.as_millis() as u64), Span::ZERO);
                let heartbeat = suited.heartbeat.0 / 1_000;
                let election = suited.election.0 / 1_000;
                format!("start all etcd members with --heartbeat-interval={heartbeat} --election-timeout={election}")
            }
        };
        if metrics.leader_changes >= LEADER_CHANGES_MIN.max(metrics.uptime_seconds / 3_600.0) {
            let changes = metrics.leader_changes;
            let uptime = period(metrics.uptime_seconds);
            Outcome::warning(format!("etcd's leader has changed {changes} times in {uptime}; {trip}"), remedy)
        } else if !is_slow {
            Outcome::ok(trip)
        } else if !is_between_members {
            Outcome::unknown(
                "this host is too far from etcd to judge; run doctor on the host of an etcd member",
            )
        } else if facts.etcd.election_timeout.is_some() {
            let timeout = timeout.as_millis();
            Outcome::warning(format!("{trip}, too long for the election timeout of {timeout} ms"), remedy)
        } else {
            Outcome::warning(
                format!(
                    "{trip}, too long for the default election timeout; etcd does not report the one in effect"
                ),
                format!("{remedy}; if that is done, pass --skip etcd.elections"),
            )
        }
    })
}

pub(super) fn versions(facts: &Facts) -> Vec<Outcome> {
    with_members(facts, |members| {
        let versions =
            members.iter().map(|it| (it.name.as_str(), it.status.clone().map(|status| status.version)));
        let unfit = versions.clone().filter_map(|(name, text)| {
            let found = Version::parse(&text.ok()?)?;
            let refusal = version::check(found, None, &[]).err().filter(|_| facts.etcd.is_managed);
            let why = found.warning().or(refusal)?;
            Some(
                Outcome::warning(
                    why,
                    "see \"Versions\" in /usr/share/primacy/docs/operations/managed-etcd.md",
                )
                .about(name),
            )
        });
        let remedy = "install one version on all hosts, and restart one etcd member at a time";
        unfit.chain(same_version("etcd", versions, remedy)).collect()
    })
}
