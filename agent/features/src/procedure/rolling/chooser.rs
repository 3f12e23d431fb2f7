//! The stage `Choose` of a rolling restart: observes the cluster until the policy permits a step.

use super::observation::Observation;
use super::selection::need;
use primacy_core::Lsn;
use primacy_core::policy::procedure::{Restart, Stage};
use primacy_core::policy::rolling_restart::{Cluster, Member, Mode, Obstacle, Step, next};
use primacy_core::policy::sites::Home;
use primacy_member::settings::{STORE, Settings};
use primacy_member::status::MemberStatus;
use primacy_store::StoreClient;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between two calls of [`Chooser::poll`].
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A wait is reported once it has lasted this long.
const REPORT_AFTER: Duration = Duration::from_secs(10);

/// How long the members' pending parameters must stay the same before the first step. Members reload their
/// configuration files at slightly different times, and the order depends on all of them.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How long a switchover waits for the candidate's copies of the logical slots, which are verified again
/// after its restart.
const COPY_WAIT: Duration = Duration::from_secs(20);
/// The time within which the primary's status shows a new slot or unlogged table.
const STATUS_AGE: Duration = Duration::from_secs(12);

/// The members' pending parameters, and since when they are unchanged.
struct Settled {
    pending: Vec<BTreeMap<String, Value>>,
    since: Instant,
}

/// The start time of the running primary, and a WAL position after that start.
#[derive(Default)]
struct PrimaryStart {
    time: Option<String>,
    position: Lsn,
}

/// The search for one step.
pub(super) struct Chooser {
    /// The goal, with what has been learned so far.
    pub goal: Restart,
    /// The lines for the operator that the caller has not taken yet.
    pub log: Vec<String>,
    /// When the procedure began.
    began: Instant,
    waiting_since: Instant,
    /// `None` after the first step.
    settled: Option<Settled>,
    primary_start: PrimaryStart,
    reported: String,
}

impl Chooser {
    pub(super) fn new(goal: Restart, began: Instant, is_first_step: bool) -> Chooser {
        let now = Instant::now();
        Chooser {
            goal,
            log: Vec::new(),
            began,
            waiting_since: now,
            settled: is_first_step.then(|| Settled { pending: Vec::new(), since: now }),
            primary_start: PrimaryStart::default(),
            reported: String::new(),
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.goal.timeout.into())
    }

    /// Looks at the cluster once, and returns the next stage if there is one. `settings` must include the
    /// dynamic configuration.
    pub(super) async fn poll(&mut self, store: &StoreClient, settings: &Settings) -> Option<Stage> {
        let obstacle = match Observation::read(store, &settings.rest).await {
            Ok(seen) => match self.decide(&seen, settings) {
                Ok(stage) => return stage,
                Err(obstacle) => obstacle,
            },
            Err(error) => format!("{STORE} cannot be read: {error}"),
        };
        if self.waiting_since.elapsed() >= REPORT_AFTER && obstacle != self.reported {
            self.log.push(format!("waiting, because {obstacle}"));
            self.reported.clone_from(&obstacle);
        }
        (self.waiting_since.elapsed() >= self.timeout()).then(|| {
            Stage::aborted(format!("{obstacle} after {} s; check `primacy list`", self.goal.timeout))
        })
    }

    /// The error is an obstacle that may last.
    fn decide(&mut self, seen: &Observation, settings: &Settings) -> Result<Option<Stage>, String> {
        self.remember(seen);
        let names: Vec<String> = self.goal.first_seen.keys().cloned().collect();
        let members = names.iter().map(|name| self.member(seen, name));
        let (primary, standbys): (Vec<_>, Vec<_>) =
            members.partition(|member| seen.leader() == Some(member.name));
        let leader = seen.leader().unwrap_or_default();
        let sites = seen.sites(settings);
        let home = Home::of(&sites, &leader.into());
        let step = next(&self.cluster(seen, settings, primary.first().copied(), &standbys), home);
        let (name, stage) = match (step, seen.outdated_member()) {
            (Step::Wait(Obstacle::OnHold), _) => return Ok(Some(Stage::Complete)),
            (Step::Wait(obstacle), _) => return Err(describe(obstacle)),
            (_, Some(name)) => return Err(format!("{name} has not applied the dynamic configuration")),
            _ if self.settled.as_ref().is_some_and(|settled| settled.since.elapsed() < SETTLE_TIME) => {
                return Ok(None);
            }
            (Step::Done, _) => return Ok(Some(Stage::Complete)),
            (Step::Stuck(name), _) => return Ok(Some(Stage::aborted(stuck(name, seen.status(name))))),
            (Step::Switchover(candidate), _) if self.spares_data(seen, settings, candidate) => {
                return Ok(None);
            }
            (Step::Switchover(candidate), _) => {
                self.log
                    .push(format!("switching over from {leader} to {candidate}, which restarts {leader}"));
                self.goal.keeps_primary = true;
                (leader, Stage::Switchover { leader: leader.into(), candidate: candidate.into() })
            }
            (Step::Restart(name), _) => {
                let role = if name == leader { "primary" } else { "standby" };
                self.log.push(format!("restarting the {role} {name}"));
                let started = seen.status(name).and_then(|status| status.postmaster_start_time.clone());
                (name, Stage::Restart { member: name.into(), started, is_leader: name == leader })
            }
        };
        self.goal.attempts.insert(name.to_owned(), self.reasons(seen, name));
        Ok(Some(stage))
    }

    /// Whether the switchover to `candidate` must be put off, because it would lose something that a restart
    /// in place keeps.
    fn spares_data(&mut self, seen: &Observation, settings: &Settings, candidate: &str) -> bool {
        let losses = seen.primary().and_then(MemberStatus::losses);
        let unlogged = losses.as_ref().map(|losses| losses.databases.join(", ")).unwrap_or_default();
        if !unlogged.is_empty() && !settings.expendable_unlogged_tables {
            self.keep_primary(&format!(
                "that would empty the unlogged tables of these databases: {unlogged}"
            ));
            return true;
        }
        let uncopied = losses.as_ref().map(|losses| losses.slots.clone()).unwrap_or_default();
        let unready = seen.primary().map(|primary| primary.unready_copies(seen.status(candidate)));
        let may_wait =
            uncopied.is_empty() && self.waiting_since.elapsed() < COPY_WAIT.min(self.timeout() / 2);
        let lost = [uncopied, unready.unwrap_or_default()].concat();
        if !lost.is_empty() && !may_wait {
            self.keep_primary(&format!("{candidate} lacks these slots: {}", lost.join(", ")));
        } else if losses.is_none() && !may_wait {
            self.keep_primary("the primary has not found out which slots and tables that would lose");
        }
        !lost.is_empty() || losses.is_none() || self.began.elapsed() < STATUS_AGE
    }

    /// Makes the primary restart in place.
    fn keep_primary(&mut self, reason: &str) {
        self.log.push(format!("not switching over, because {reason}"));
        self.goal.keeps_primary = true;
    }

    fn remember(&mut self, seen: &Observation) {
        let pending: Vec<_> =
            seen.statuses.values().flatten().map(|it| it.pending_restart_reason.clone()).collect();
        if let Some(settled) = self.settled.as_mut().filter(|settled| settled.pending != pending) {
            *settled = Settled { pending, since: Instant::now() };
        }
        for (name, status) in &seen.statuses {
            let first = self.goal.first_seen.entry(name.clone()).or_default();
            if first.is_none() {
                *first = status.as_ref().and_then(|status| status.postmaster_start_time.clone());
            }
        }
        if let Some(primary) = seen.primary().filter(|it| it.postmaster_start_time != self.primary_start.time)
            && let Some(position) = primary.written()
        {
            self.primary_start = PrimaryStart { time: primary.postmaster_start_time.clone(), position };
        }
    }

    fn member<'n>(&self, seen: &Observation, name: &'n str) -> Member<'n> {
        let Some(status) = seen.status(name) else { return seen.member(name) };
        let restarted = self.goal.first_seen.get(name) != Some(&status.postmaster_start_time);
        let need = need(&self.goal.selection, name, status, restarted);
        Member {
            due: need.due,
            lowers_limit: need.lowers_limit,
            raises: need.raises,
            attempted: self.goal.attempts.get(name) == Some(&self.reasons(seen, name)),
            knows_limits: status.replayed() >= Some(self.primary_start.position),
            ..seen.member(name)
        }
    }

    /// Everything on which the effect of a member's restart depends.
    fn reasons(&self, seen: &Observation, name: &str) -> String {
        let Some(status) = seen.status(name) else { return String::new() };
        let depends_on_primary =
            need(&self.goal.selection, name, status, false).lowers_limit && seen.leader() != Some(name);
        let primary = seen.primary().filter(|_| depends_on_primary).map(|it| &it.postmaster_start_time);
        json!([status.pending_restart_reason, status.server_version, primary]).to_string()
    }

    fn cluster<'c>(
        &self,
        seen: &Observation,
        settings: &Settings,
        primary: Option<Member<'c>>,
        standbys: &'c [Member<'c>],
    ) -> Cluster<'c> {
        let core = &settings.core;
        let postgres = &settings.postgres;
        let mode = match (core.acks, core.chosen) {
            (0, _) => Mode::Asynchronous,
            (count, true) => Mode::Fixed(count),
            (_, false) => Mode::Quorum,
        };
        let by_role = |name| {
            [&postgres.primary, &postgres.replica].iter().any(|role| role.parameters.contains_key(name))
        };
        let belongs_to_role = seen.primary().is_some_and(|it| it.pending_restart_reason.keys().any(by_role));
        let switchover_helps = !self.goal.keeps_primary && !belongs_to_role;
        Cluster {
            primary,
            standbys,
            mode,
            switchover_helps,
            on_hold: self.goal.is_automatic && seen.is_paused(),
        }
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
            "{name} still waits for a restart for {} after its restart; check its configuration, in which a \
             limit such as max_connections must not be lower than on the primary",
            parameters.join(", ")
        )
    }
}
