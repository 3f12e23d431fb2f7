//! Rules for the cluster as a whole: its leader, its members and its modes.

use super::subjects::{NO_MEMBER, answering, period, same_version};
use crate::doctor::facts::{Facts, Member, MemberReport};
use crate::doctor::outcome::Outcome;
use primacy_member::settings::{STORE, tags};
use primacy_member::status::member::MemberStatus;
use primacy_member::status::wait_reason::HAS_MORE_WAL;
use primacy_postgres::Postgres;
use primacy_store::records::split;

const START_REMEDY: &str =
    "correct the cause, and the agent retries by itself; `primacy edit-config` changes a parameter";

/// How long a failover is shown.
const RECENT_SECONDS: i64 = 24 * 3_600;

/// How long a standby may replay nothing of the WAL that it has received.
const REPLAY_STALL_SECONDS_MAX: u64 = 10;

pub(super) fn is_primary(status: &MemberStatus) -> bool {
    ["primary", "standby_leader"].contains(&status.role.as_str())
}

pub(super) fn is_streaming(status: &MemberStatus) -> bool {
    status.replication_state.as_deref() == Some("streaming")
}

pub(super) fn leader(facts: &Facts) -> Vec<Outcome> {
    let primaries: Vec<_> = answering(facts).filter(|(_, it)| is_primary(it)).map(|(name, _)| name).collect();
    let answers = |name: &str| answering(facts).any(|(other, _)| other == name);
    let all_answer = !facts.members.is_empty() && facts.members.iter().all(|member| member.status.is_ok());
    vec![match (primaries.as_slice(), &facts.leader) {
        ([name], _) if answering(facts).any(|(_, it)| it.role == "standby_leader") => {
            Outcome::ok(format!("{name} is the standby leader"))
        }
        ([name], _) => Outcome::ok(format!("{name} is the primary")),
        ([_, _, ..], _) => Outcome::critical(
            format!("more than one member reports itself as the primary: {}", primaries.join(", ")),
            "if a second run shows the same, stop the agent that `primacy list` does not show as the leader, and \
             save the logs of both",
        ),
        ([], Ok(Some(name))) if !answers(name) => {
            Outcome::unknown(format!("{STORE} names {name} as the leader, but its agent does not answer"))
        }
        ([], Err(_)) if !all_answer => Outcome::unknown(format!("neither {STORE} nor a primary answered")),
        ([], _) => no_primary(facts),
    }]
}

/// The remedy is the least harmful one that fits the cause. A forced failover helps only if members are down.
fn no_primary(facts: &Facts) -> Outcome {
    let find = |field: fn(&MemberStatus) -> &Option<String>| {
        answering(facts).find_map(|(name, status)| Some(format!("{name}: {}", field(status).as_ref()?)))
    };
    let down: Vec<_> = facts
        .members
        .iter()
        .filter(|member| member.status.is_err())
        .map(|member| member.name.as_str())
        .collect();
    let more_wal = answering(facts).find_map(|(name, status)| {
        Some(format!("{name}: {}", status.waits.as_ref().filter(|text| text.contains(HAS_MORE_WAL))?))
    });
    let (reason, remedy) = if facts.leader.is_err() {
        let page = if facts.servers.is_some() {
            "consul-zookeeper.md"
        } else {
            "runbook.md, \"etcd has no quorum\""
        };
        let remedy = format!(
            "start the {STORE} members that are down; the cluster then elects a leader by itself. If they are lost, see \
             /usr/share/primacy/docs/operations/{page}"
        );
        (Some(format!("{STORE} does not answer")), remedy)
    } else if let Some(error) = find(|status| &status.start_error) {
        (Some(format!("PostgreSQL does not start on {error}")), START_REMEDY.to_owned())
    } else if more_wal.is_some() {
        let remedy = "decide whose WAL to keep before you start the last leader (/usr/share/primacy/docs/operations/runbook.md, \"No leader is elected\")";
        (more_wal, remedy.to_owned())
    } else if !down.is_empty() {
        let waits = find(|status| &status.waits);
        let remedy = start_remedy(&down.join(", "), waits.is_some());
        (waits, remedy)
    } else if facts.config.as_ref().is_ok_and(|config| config.maintenance.is_some()) {
        let remedy = "run `primacy resume`, after which the agents start PostgreSQL";
        (Some("maintenance mode is on".to_owned()), remedy.to_owned())
    } else {
        let reason = find(|status| &status.needs_operator).or_else(|| find(|status| &status.waits));
        (
            reason,
            "run this command again after `ttl`; then see `primacy events` and /usr/share/primacy/docs/operations/runbook.md"
                .into(),
        )
    };
    let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
    Outcome::critical(format!("no member is the primary{reason}"), remedy)
}

/// The candidate of a forced failover completes that when it starts. The other members report only with `waits` whether they
/// would lose WAL by it.
fn start_remedy(down: &str, has_waiting_member: bool) -> String {
    const PAGE: &str = "/usr/share/primacy/docs/operations/runbook.md, \"No leader is elected\"";
    if has_waiting_member {
        return format!(
            "start {down}, which loses nothing; only if that is impossible, run `primacy failover` ({PAGE})"
        );
    }
    format!(
        "start {down}; only if that is impossible, run `primacy failover`. If a forced failover has already chosen a member \
         that is down, start that one last, and first run this command again after `ttl` and 10 s more ({PAGE})"
    )
}

/// A failover that is over needs no action, so it does not change the exit code.
pub(super) fn failover(facts: &Facts) -> Vec<Outcome> {
    if let Err(reason) = &facts.leader {
        return vec![Outcome::unknown(reason)];
    }
    let Some(failover) = facts.last_failover.as_ref().filter(|it| facts.now - it.at < RECENT_SECONDS) else {
        return vec![Outcome::ok("there was no failover in the last 24 hours")];
    };
    let from = failover.from.as_ref().map(|name| format!(" from {name}")).unwrap_or_default();
    let age = period((facts.now - failover.at).max(0) as f64);
    vec![Outcome::notable(format!(
        "there was a failover{from} to {} {age} ago; `primacy history` shows any data loss",
        failover.to
    ))]
}

pub(super) fn members(facts: &Facts) -> Vec<Outcome> {
    let split = facts.split.iter().map(|name| {
        Outcome::critical(
            split::FINDING,
            format!("keep its data until you have chosen a side; {}", split::HINT),
        )
        .about(name)
    });
    let others = facts.members.iter().filter(|it| !facts.split.contains(&it.name));
    let outcomes = split.chain(others.map(|it| member(it, facts.reports.get(&it.name)).about(&it.name)));
    let incomplete = facts.leader.as_ref().err().map(Outcome::unknown);
    outcomes.chain(incomplete).collect()
}

fn member(member: &Member, report: Option<&MemberReport>) -> Outcome {
    let name = &member.name;
    let status = match (&member.status, member.is_registered) {
        (Ok(status), _) => status,
        (Err(reason), Some(true)) => {
            return Outcome::warning(
                format!("it is registered in {STORE}, but {reason}"),
                "check its agent, restapi.connect_address and the firewall; load balancers and failsafe mode need the \
                 REST API",
            );
        }
        (Err(reason), _) => {
            return Outcome::warning(
                format!("it is down: {reason}"),
                format!(
                    "start its host and its agent; if it was removed on purpose, run `primacy forget {name}`"
                ),
            );
        }
    };
    let events = format!("see `primacy events --member {name}`");
    let stalled_seconds = report.map_or(0, |it| it.replay_stalled_seconds);
    if let Some(reason) = &status.needs_operator {
        Outcome::critical(
            format!("it needs an operator: {reason}"),
            "follow /usr/share/primacy/docs/operations/runbook.md",
        )
    } else if let Some(error) = &status.start_error {
        Outcome::warning(format!("PostgreSQL does not start: {error}"), START_REMEDY)
    } else if let Some(reason) = &status.waits {
        Outcome::warning(
            reason,
            "provide what it waits for; see /usr/share/primacy/docs/operations/runbook.md",
        )
        .critical_if(status.role != "replica")
    } else if status.state == "suspended" {
        Outcome::warning(
            "PostgreSQL is suspended, because the leader lease was not renewed (/usr/share/primacy/docs/concepts/disturbances.md)",
            format!("restore its access to {STORE} and to the other members"),
        )
    } else if status.failsafe_mode_is_active {
        Outcome::warning(
            format!(
                "it cannot reach {STORE} and runs in failsafe mode (/usr/share/primacy/docs/concepts/failsafe.md)"
            ),
            format!("restore its access to {STORE}"),
        )
    } else if member.is_registered == Some(false) {
        Outcome::warning(
            format!("its agent answers, but is not registered in {STORE}"),
            format!("check its connection to {STORE}, and {events}"),
        )
    } else if status.state != "running" {
        Outcome::warning(
            format!("PostgreSQL is not ready (state: {})", status.state),
            format!("wait if `primacy list` shows progress; otherwise {events} and its PostgreSQL log"),
        )
    } else if status.xlog.as_ref().is_some_and(|wal| wal.paused == Some(true)) {
        Outcome::warning("WAL replay is paused", "run `SELECT pg_wal_replay_resume()` on it")
    } else if stalled_seconds >= REPLAY_STALL_SECONDS_MAX {
        Outcome::warning(
            format!("it receives WAL, but has replayed none for {}", period(stalled_seconds as f64)),
            format!(
                "end the queries that conflict with recovery; if there are none, run `primacy restart {name}`"
            ),
        )
    } else if let Some(error) = &status.topology_error {
        Outcome::warning(error.clone(), "see /usr/share/primacy/docs/operations/topology.md")
    } else if status.upstream.as_ref().is_some_and(|it| it.archive) {
        Outcome::ok("restoring from the archive (nostream)")
    } else if status.upstream.as_ref().is_some_and(|it| it.awaits_replay) {
        Outcome::ok("replaying delayed WAL; it streams again afterwards")
    } else if is_primary(status) || is_streaming(status) {
        Outcome::ok(if is_primary(status) { status.role.replace('_', " ") } else { "streaming".to_owned() })
    } else if let Some(problem) = report.and_then(|it| it.stream_problem.as_ref()) {
        Outcome::warning(
            format!("it does not stream: {problem}"),
            "check the firewall, pg_hba.conf and the replication password \
             (/usr/share/primacy/docs/operations/troubleshooting.md, \"A standby does not stream\")",
        )
    } else {
        Outcome::warning(
            "it does not stream from a primary",
            format!(
                "{events} and /usr/share/primacy/docs/operations/troubleshooting.md, \"A standby does not stream\""
            ),
        )
    }
}

pub(super) fn redundancy(facts: &Facts) -> Vec<Outcome> {
    let is_candidate = |status: &MemberStatus| {
        is_streaming(status)
            && !tags::forbids_failover(&status.tags.clone().into())
            && !status.watchdog_failed
    };
    let candidates: Vec<_> =
        answering(facts).filter(|(_, it)| is_candidate(it)).map(|(name, _)| name).collect();
    let may_stream = |member: &Member| member.status.is_err() && member.is_registered != Some(false);
    vec![if !candidates.is_empty() {
        Outcome::ok(format!("standbys that can take over: {}", candidates.join(", ")))
    } else if facts.members.is_empty() {
        Outcome::unknown(NO_MEMBER)
    } else if facts.members.iter().any(may_stream) {
        Outcome::unknown("not all members answered")
    } else {
        Outcome::warning(
            "no streaming standby can take over if the primary fails",
            "repair a standby, remove its nofailover tag, or add one (`primacy token` prints the command)",
        )
    }]
}

pub(super) fn replication(facts: &Facts) -> Vec<Outcome> {
    let bypassing: Vec<_> =
        answering(facts).flat_map(|(_, status)| status.synchronous_commit.clone()).collect();
    vec![match &facts.config {
        Err(reason) => Outcome::unknown(reason),
        Ok(config) if !config.is_synchronous => Outcome::warning(
            "replication is asynchronous, so a failover can lose acknowledged commits",
            "run `primacy edit-config --set synchronous_mode=quorum`, or accept the risk with --skip \
             cluster.replication",
        ),
        Ok(_) if answering(facts).any(|(_, status)| status.commits_alone) => Outcome::critical(
            "the primary commits alone, because no standby is streaming; the loss of its disk would lose acknowledged commits",
            "start or repair a standby; if the standbys are gone for good, run `primacy forget` for them",
        ),
        Ok(_) if !bypassing.is_empty() => Outcome::warning(
            format!("synchronous_commit bypasses synchronous replication for {}", bypassing.join("; ")),
            format!(
                "unless a failover may lose those commits, {}",
                Postgres::async_commit_remedies(&bypassing)
            ),
        ),
        Ok(_) => Outcome::ok("replication is synchronous"),
    }]
}

pub(super) fn maintenance(facts: &Facts) -> Vec<Outcome> {
    vec![match facts.config.as_ref().map(|config| &config.maintenance) {
        Err(reason) => Outcome::unknown(reason),
        Ok(None) => Outcome::ok("maintenance mode is off"),
        Ok(Some((until, reason))) => {
            let end = until.as_ref().map_or("with no end time".to_owned(), |until| format!("until {until}"));
            let reason = reason.as_ref().map(|reason| format!(" ({reason})")).unwrap_or_default();
            Outcome::warning(
                format!("maintenance mode is on {end}{reason}, so there is no automatic failover"),
                "run `primacy resume` when the work is done",
            )
        }
    }]
}

pub(super) fn versions(facts: &Facts) -> Vec<Outcome> {
    let agents = facts.members.iter().map(|member| {
        let version = member
            .status
            .clone()
            .and_then(|status| status.primacy.version.ok_or("it does not run Primacy".to_owned()));
        (member.name.as_str(), version)
    });
    let own = answering(facts).next().map(|_| ("this command", Ok(facts.version.clone())));
    same_version(
        "Primacy",
        agents.chain(own),
        "install one version on all hosts, and run `primacy upgrade` on each",
    )
}
