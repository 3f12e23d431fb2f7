//! Rules for the conditions that stop the applications of a running server.

use super::cluster::is_primary;
use super::subjects::{each_member, period};
use crate::doctor::facts::{Facts, MemberReport, NewSession};
use crate::doctor::outcome::Outcome;
use primacy_member::status::member::MemberStatus;
use primacy_postgres::{LockQueue, SlotRetention, Workload, slot_name};

const PAGE: &str = "/usr/share/primacy/docs/operations/troubleshooting.md";

const CONNECTIONS_PERCENT_MAX: u64 = 90;

/// The longest wait in a queue of several sessions, and that of a single one, which may be `CREATE INDEX CONCURRENTLY`.
const QUEUE_SECONDS_MAX: u64 = 5;
const SINGLE_WAIT_SECONDS_MAX: u64 = 60;

/// The number of waiting sessions from which the applications are taken to have stopped.
const CRITICAL_QUEUE: u64 = 10;

/// The WAL that a slot without a consumer may retain on the leader.
const INACTIVE_BYTES_MAX: u64 = 1 << 30;

/// PostgreSQL refuses writes shortly before an age of 2.1 billion. The second limit is the default of `vacuum_failsafe_age`.
const WARNING_AGE: u64 = 1_000_000_000;
const CRITICAL_AGE: u64 = 1_600_000_000;

fn each_server(
    facts: &Facts,
    rule: impl Fn(&MemberStatus, &MemberReport, &Workload) -> Outcome,
) -> Vec<Outcome> {
    each_member(facts, |name, status| match facts.reports.get(name) {
        Some(report @ MemberReport { workload: Some(Ok(workload)), .. }) => rule(status, report, workload),
        Some(MemberReport { workload: Some(Err(reason)), .. }) => Outcome::unknown(reason),
        Some(_) | None => Outcome::skipped("its agent has not examined the sessions"),
    })
}

pub(super) fn connections(facts: &Facts) -> Vec<Outcome> {
    each_server(facts, |_, report, workload| {
        let Workload { connections, connection_limit: limit, .. } = workload;
        let mut usage = format!("{connections} of {limit} connections are in use");
        if let Some(busiest) = &workload.busiest {
            usage += &format!(", {} of them by role {}", busiest.sessions, busiest.role);
        }
        let remedy = format!(
            "end idle sessions, lower the applications' pool sizes, or use the pooler ({PAGE}, \"Too many connections\")"
        );
        if connections >= limit {
            Outcome::critical(format!("PostgreSQL refuses new connections: {usage}"), remedy)
        } else if let NewSession::Failed(error) = &report.new_session {
            Outcome::critical(
                format!("PostgreSQL runs, but new sessions fail: {error}"),
                "see PostgreSQL's log; if the cause is on this host, run `primacy switchover` or `primacy restart`",
            )
        } else if matches!(report.new_session, NewSession::TimedOut) {
            Outcome::warning(
                "a new session was not opened within seconds",
                "check the host's load, and look for locks on the database or the system catalogs",
            )
        } else if connections * 100 >= limit * CONNECTIONS_PERCENT_MAX {
            Outcome::warning(usage, remedy)
        } else {
            Outcome::ok(usage)
        }
    })
}

pub(super) fn locks(facts: &Facts) -> Vec<Outcome> {
    each_server(facts, |_, _, workload| match &workload.lock_queue {
        Some(queue) => judge_queue(queue),
        None => Outcome::ok("no session waits for a lock"),
    })
}

fn judge_queue(queue: &LockQueue) -> Outcome {
    let waits = format!(
        "sessions that wait for a lock: {}, for up to {}",
        queue.waiting,
        period(queue.seconds as f64)
    );
    let limit = if queue.waiting > 1 { QUEUE_SECONDS_MAX } else { SINGLE_WAIT_SECONDS_MAX };
    if queue.seconds < limit {
        return Outcome::ok(waits);
    }
    let finding = match &queue.blocker {
        Some(blocker) => Outcome::warning(
            format!(
                "{waits}; they are blocked by process {} of {} in database {}, which is {} and has had its transaction for {}",
                blocker.pid,
                blocker.user,
                blocker.database,
                blocker.state,
                period(blocker.seconds as f64)
            ),
            format!(
                "end that transaction, if necessary with `SELECT pg_terminate_backend({})` ({PAGE}, \"Sessions wait for a lock\")",
                blocker.pid
            ),
        ),
        None => Outcome::warning(
            format!("{waits}; no session holds it"),
            "look for a prepared transaction in pg_prepared_xacts, and commit it or roll it back",
        ),
    };
    finding.critical_if(queue.waiting >= CRITICAL_QUEUE)
}

pub(super) fn retained_wal(facts: &Facts) -> Vec<Outcome> {
    // The agents release the members' slots before those fill a volume.
    let of_members: Vec<String> = facts.members.iter().map(|member| slot_name(&member.name)).collect();
    each_server(facts, |status, _, workload| {
        // The copy of a slot on a standby never has a consumer.
        let is_abandoned = |slot: &SlotRetention| is_primary(status) && !slot.is_active;
        let is_excessive = |slot: &&SlotRetention| {
            slot.bytes >= INACTIVE_BYTES_MAX
                && (is_abandoned(slot) || slot.bytes >= 2 * workload.max_wal_bytes)
        };
        let describe = |slot: &SlotRetention| {
            let consumer = if is_abandoned(slot) { " and has no consumer" } else { "" };
            format!("slot {} retains {} MB of WAL{consumer}", slot.name, slot.bytes >> 20)
        };
        let slots = workload.slots.iter().filter(|slot| !of_members.contains(&slot.name));
        let findings: Vec<String> = slots.clone().filter(is_excessive).map(describe).collect();
        if !findings.is_empty() {
            return Outcome::warning(
                findings.join("; "),
                format!("start or speed up the consumer, or drop the slot ({PAGE}, \"A slot retains WAL\")"),
            );
        }
        let largest = slots.max_by_key(|slot| slot.bytes);
        Outcome::ok(largest.map_or("only the members' slots retain WAL".to_owned(), describe))
    })
}

pub(super) fn wraparound(facts: &Facts) -> Vec<Outcome> {
    each_server(facts, |status, _, workload| {
        if !is_primary(status) {
            return Outcome::skipped("it has the primary's transaction IDs");
        }
        let oldest = &workload.oldest;
        let mut message = format!("the transaction ID age of database {} is {}", oldest.name, oldest.age);
        let is_critical = oldest.age >= CRITICAL_AGE;
        if !is_critical && oldest.age < WARNING_AGE.max(oldest.freeze_age) {
            return Outcome::ok(message);
        }
        message += ", and PostgreSQL refuses writes near 2.1 billion";
        if let Some(horizon) = workload.horizon.as_ref().filter(|it| it.age >= oldest.age / 2) {
            message += &format!("; {} keeps VACUUM from freezing rows", horizon.holder);
        }
        let remedy = format!(
            "end old transactions and drop unused slots, then run VACUUM in that database ({PAGE}, \"Transaction ID wraparound\")"
        );
        Outcome::warning(message, remedy).critical_if(is_critical)
    })
}
