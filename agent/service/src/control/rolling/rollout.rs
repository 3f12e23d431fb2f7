//! Runs one rolling restart: observes the cluster, asks the policy, and sends its step to a member.

use super::observation::Observation;
use super::selection::Selection;
use crate::config::{STORE, Settings};
use crate::http::{self, Outcome};
use crate::status::MemberStatus;
use crate::store::StoreClient;
use primacy_core::Lsn;
use primacy_core::policy::rolling_restart::{Cluster, Member, Mode, Obstacle, Step, next};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// A wait is reported once it has lasted this long.
const REPORT_AFTER: Duration = Duration::from_secs(10);

/// How long the members' pending parameters must stay the same before the first step. Members reload their
/// configuration files at slightly different times, and the order depends on all of them.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How long a switchover waits for the candidate's copies of the logical slots, which are verified again after its restart.
const COPY_WAIT: Duration = Duration::from_secs(20);
/// The time within which the primary's status shows a new slot or unlogged table.
const STATUS_AGE: Duration = Duration::from_secs(12);
/// By how much a member's response may come later than the timeout that it was given.
const RESPONSE_MARGIN: Duration = Duration::from_secs(25);

/// The reason why a rolling restart ended early. No further member was restarted.
#[derive(Debug)]
pub struct Stopped {
    /// The message for the operator.
    pub reason: String,
    /// The last request may still take effect.
    pub outcome_unknown: bool,
}

impl From<String> for Stopped {
    fn from(reason: String) -> Stopped {
        Stopped { reason, outcome_unknown: false }
    }
}

/// For each member, the reasons for which it was last restarted. Having the same reasons again ends the rollout.
pub(super) type Attempts = BTreeMap<String, Value>;

/// One rolling restart.
pub struct Rollout<'a> {
    store: &'a StoreClient,
    /// Includes the dynamic configuration.
    settings: &'a Settings,
    selection: Selection,
    /// The time limit for each request and for each wait.
    timeout: Duration,
    /// Started by the leader's agent: it ends when this member stops leading, or in maintenance mode.
    pub(super) automatic: bool,
    pub(super) attempts: Attempts,
    /// Each member's postmaster start time when it was first seen. A member that disappears later counts as down.
    first_seen: BTreeMap<String, Option<String>>,
    /// The start time of the running primary, and a WAL position after that start.
    primary_start: (Option<String>, Lsn),
    /// A switchover has been requested, or would lose data.
    keeps_primary: bool,
    began: Instant,
    /// Only members on which this parameter is pending are restarted.
    parameter: Option<&'a str>,
}

impl<'a> Rollout<'a> {
    /// Prepares a rolling restart. `settings` must include the dynamic configuration.
    pub fn new(
        store: &'a StoreClient,
        settings: &'a Settings,
        selection: Selection,
        timeout: Duration,
    ) -> Rollout<'a> {
        let (attempts, first_seen, primary_start) = Default::default();
        let (automatic, keeps_primary) = (false, false);
        Rollout {
            began: Instant::now(),
            parameter: None,
            store,
            settings,
            selection,
            timeout,
            automatic,
            attempts,
            first_seen,
            primary_start,
            keeps_primary,
        }
    }

    /// Leaves out the members that do not wait for a restart for `parameter`.
    #[must_use]
    pub fn only_for(self, parameter: &'a str) -> Rollout<'a> {
        Rollout { parameter: Some(parameter), ..self }
    }

    /// Runs to the end, passes each step to `report`, and returns the number of steps.
    ///
    /// # Errors
    /// At the first request that fails, or wait that times out.
    pub async fn run(&mut self, report: impl Fn(&str)) -> Result<usize, Stopped> {
        let (mut steps, mut waiting_since) = (0, Instant::now());
        let mut settled = (Vec::new(), Instant::now());
        let mut reported = String::new();
        loop {
            let obstacle = match Observation::read(self.store, &self.settings.rest).await {
                Err(error) => format!("{STORE} cannot be read: {error}"),
                Ok(seen) if self.automatic && seen.leader() != Some(self.settings.name.as_str()) => {
                    return Ok(steps);
                }
                Ok(seen) => {
                    self.remember(&seen);
                    let pending: Vec<_> = seen
                        .statuses
                        .values()
                        .flatten()
                        .map(|it| it.pending_restart_reason.clone())
                        .collect();
                    if pending != settled.0 {
                        settled = (pending, Instant::now());
                    }
                    let names: Vec<String> = self.first_seen.keys().cloned().collect();
                    let members: Vec<_> = names.iter().map(|name| self.member(&seen, name)).collect();
                    let (primary, standbys): (Vec<_>, Vec<_>) =
                        members.into_iter().partition(|member| seen.leader() == Some(member.name));
                    match next(&self.cluster(&seen, primary.first().copied(), &standbys)) {
                        Step::Wait(Obstacle::OnHold) => return Ok(steps),
                        Step::Wait(obstacle) => describe(obstacle),
                        _ if seen.outdated_member().is_some() => {
                            let name = seen.outdated_member().unwrap_or_default();
                            format!("{name} has not applied the dynamic configuration")
                        }
                        _ if steps == 0 && settled.1.elapsed() < SETTLE_TIME => {
                            sleep(POLL_INTERVAL).await;
                            continue;
                        }
                        Step::Done => return Ok(steps),
                        Step::Switchover(to) if self.spares_data(&seen, to, waiting_since, &report) => {
                            sleep(POLL_INTERVAL).await;
                            continue;
                        }
                        step => {
                            self.perform(&seen, step, &report).await?;
                            (steps, waiting_since) = (steps + 1, Instant::now());
                            continue;
                        }
                    }
                }
            };
            if waiting_since.elapsed() >= REPORT_AFTER && obstacle != reported {
                report(&format!("waiting, because {obstacle}"));
                reported.clone_from(&obstacle);
            }
            if waiting_since.elapsed() >= self.timeout {
                return Err(
                    format!("{obstacle} after {} s; check `primacy list`", self.timeout.as_secs()).into()
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the switchover to `candidate` must be put off, because it would lose something that a restart in place keeps.
    fn spares_data(
        &mut self,
        seen: &Observation,
        candidate: &str,
        waiting_since: Instant,
        report: &impl Fn(&str),
    ) -> bool {
        let losses = seen.primary().and_then(MemberStatus::losses);
        let unlogged = losses.as_ref().map(|it| it.databases.join(", ")).unwrap_or_default();
        if !unlogged.is_empty() {
            report(&format!(
                "not switching over, because that would empty the unlogged tables of these databases: {unlogged}"
            ));
            self.keeps_primary = true;
            return true;
        }
        let uncopied = losses.as_ref().map(|it| it.slots.clone()).unwrap_or_default();
        let unready = seen.primary().map(|it| it.unready_copies(seen.status(candidate))).unwrap_or_default();
        let may_wait = uncopied.is_empty() && waiting_since.elapsed() < COPY_WAIT.min(self.timeout / 2);
        let lost = [uncopied, unready].concat();
        if !lost.is_empty() && !may_wait {
            report(&format!(
                "not switching over, because {candidate} lacks these slots: {}",
                lost.join(", ")
            ));
            self.keeps_primary = true;
        } else if losses.is_none() && !may_wait {
            report(
                "not switching over, because the primary has not found out which slots and tables that would lose",
            );
            self.keeps_primary = true;
        }
        !lost.is_empty() || losses.is_none() || self.began.elapsed() < STATUS_AGE
    }

    fn remember(&mut self, seen: &Observation) {
        for (name, status) in &seen.statuses {
            let first = self.first_seen.entry(name.clone()).or_default();
            if first.is_none() {
                *first = status.as_ref().and_then(|status| status.postmaster_start_time.clone());
            }
        }
        if let Some(primary) = seen.primary().filter(|it| it.postmaster_start_time != self.primary_start.0)
            && let Some(position) = primary.written()
        {
            self.primary_start = (primary.postmaster_start_time.clone(), position);
        }
    }

    fn member<'n>(&self, seen: &Observation, name: &'n str) -> Member<'n> {
        let Some(status) = seen.status(name) else { return seen.member(name) };
        let restarted = self.first_seen.get(name) != Some(&status.postmaster_start_time);
        let need = self.selection.need(name, status, restarted);
        Member {
            due: need.due && self.parameter.is_none_or(|it| status.pending_restart_reason.contains_key(it)),
            lowers_limit: need.lowers_limit,
            raises: need.raises,
            attempted: self.attempts.get(name) == Some(&self.reasons(seen, name)),
            knows_limits: status.replayed() >= Some(self.primary_start.1),
            ..seen.member(name)
        }
    }

    /// Everything on which the effect of a member's restart depends.
    fn reasons(&self, seen: &Observation, name: &str) -> Value {
        let Some(status) = seen.status(name) else { return Value::Null };
        let depends_on_primary =
            self.selection.need(name, status, false).lowers_limit && seen.leader() != Some(name);
        let primary = seen.primary().filter(|_| depends_on_primary).map(|it| &it.postmaster_start_time);
        json!([status.pending_restart_reason, status.server_version, primary])
    }

    fn cluster<'c>(
        &self,
        seen: &Observation,
        primary: Option<Member<'c>>,
        standbys: &'c [Member<'c>],
    ) -> Cluster<'c> {
        let (core, postgres) = (&self.settings.core, &self.settings.postgres);
        let mode = match (core.acks, core.chosen) {
            (0, _) => Mode::Asynchronous,
            (count, true) => Mode::Fixed(count),
            (_, false) => Mode::Quorum,
        };
        let by_role = |name| {
            [&postgres.primary, &postgres.replica].iter().any(|role| role.parameters.contains_key(name))
        };
        let belongs_to_role = seen.primary().is_some_and(|it| it.pending_restart_reason.keys().any(by_role));
        let switchover_helps = !self.keeps_primary && !belongs_to_role;
        Cluster { primary, standbys, mode, switchover_helps, on_hold: self.automatic && seen.is_paused() }
    }

    async fn perform(
        &mut self,
        seen: &Observation,
        step: Step<'_>,
        report: &impl Fn(&str),
    ) -> Result<(), Stopped> {
        let leader = seen.leader().unwrap_or_default();
        let (name, path, body) = match step {
            Step::Restart(name) => {
                let role = if name == leader { "primary" } else { "replica" };
                report(&format!(
                    "restarting the {} {name}",
                    if name == leader { "primary" } else { "standby" }
                ));
                let mut body = self.selection.conditions();
                (body["role"], body["timeout"]) = (json!(role), json!(self.timeout.as_secs()));
                (name, "/restart", body)
            }
            Step::Switchover(candidate) => {
                report(&format!("switching over from {leader} to {candidate}, which restarts {leader}"));
                self.keeps_primary = true;
                (leader, "/switchover", json!({"leader": leader, "candidate": candidate}))
            }
            Step::Stuck(name) => return Err(stuck(name, seen.status(name)).into()),
            Step::Done | Step::Wait(_) => return Ok(()),
        };
        let endpoint = seen.endpoint(name).ok_or_else(|| format!("{name} has published no REST address"))?;
        let (rest, limit) = (&self.settings.rest, self.timeout + RESPONSE_MARGIN);
        let (outcome, reason) = match http::command(rest, &endpoint, path, &body.to_string(), limit).await {
            Ok(answer) => (answer.outcome, answer.text),
            Err(http::Error::NotSent(reason)) => (Outcome::Refused, reason),
            Err(http::Error::Unknown(reason)) => (Outcome::Unknown, reason),
        };
        // A request that had no effect may be repeated.
        if !matches!(outcome, Outcome::Refused | Outcome::Skipped | Outcome::Busy) {
            self.attempts.insert(name.to_owned(), self.reasons(seen, name));
        }
        if outcome == Outcome::Done {
            return Ok(());
        }
        Err(Stopped { reason: format!("{name}: {reason}"), outcome_unknown: outcome == Outcome::Unknown })
    }
}

fn describe(obstacle: Obstacle<'_>) -> String {
    match obstacle {
        Obstacle::OnHold => "the cluster is in maintenance mode".to_owned(),
        Obstacle::NoPrimary => "the cluster has no primary".to_owned(),
        Obstacle::Unavailable(name) => format!("{name} is not running or not streaming"),
        Obstacle::NotListed(name) => format!("{name} is not an eligible or synchronous standby again"),
        Obstacle::Replaying(name) => format!("{name} has not replayed the primary's lower limits"),
    }
}

fn stuck(name: &str, status: Option<&MemberStatus>) -> String {
    let parameters: Vec<&str> =
        status.iter().flat_map(|it| it.pending_restart_reason.keys()).map(String::as_str).collect();
    let version = status.and_then(|it| it.server_version).unwrap_or_default();
    if parameters.is_empty() {
        format!(
            "{name} still runs PostgreSQL {}.{} after its restart; install the new version on it",
            version / 10_000,
            version % 10_000
        )
    } else {
        format!(
            "{name} still waits for a restart for {} after its restart; check its configuration, in which a limit such as \
             max_connections must not be lower than on the primary",
            parameters.join(", ")
        )
    }
}
