//! Keeps etcd running, and carries out the membership changes and maintenance tasks that the policies choose.

use super::comparison::{DAMAGE_HINT, Scan};
use super::local::BOOTSTRAP;
use super::lock::{Lock, TASK_TIMEOUT};
use super::observer::{Answer, Observation, TIMEOUT};
use super::supervisor::{INTERVAL, SHORT_INTERVAL, Supervisor};
use super::versions::checked_program;
use super::{compaction, rivals, snapshots};
use anyhow::bail;
use primacy_core::policy::etcd::damage::{Comparison, Exits};
use primacy_core::policy::etcd::maintenance::{self, Maintenance, Task};
use primacy_core::policy::etcd::membership::{self, Change, Relocation};
use primacy_core::policy::etcd::placement;
use primacy_core::policy::etcd::recovery::{Relation, Verdict};
use primacy_core::policy::etcd::view::MemberId;
use primacy_etcd::{AlarmKind, Code, Error, Instant};
use primacy_member::host::clock::{now, sleep, span};
use std::convert::Infallible;
use std::time::Duration;

/// The first and the longest delay before etcd is started again. It doubles while etcd keeps exiting.
const RESTART_DELAY: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));

/// How long etcd must have run for the delay to be reset.
const STABLE_RUN: Duration = Duration::from_secs(60);

/// How long a voter may be silent, while the others have a quorum without it, before it is restarted.
const HANG_TIMEOUT: Duration = Duration::from_secs(180);

/// How long observations stay frequent after a start or a change of the members.
const SETTLING_TIME: Duration = Duration::from_secs(15);

/// The time between two observations while all members are healthy.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// The reason to stop etcd.
enum Stop {
    /// The local etcd must be restarted, if the membership policy still allows it to run.
    Restart,
    /// Its keys differ from those of the majority.
    Damaged,
    /// Its cluster has been replaced by that of this member.
    Replaced(Box<Answer>),
    /// Its cluster was recovered, and must give way to that of this member.
    Suspended(Box<Answer>),
}

/// The supervisor, with the state that outlasts a restart of etcd.
pub(super) struct Upkeep<'a> {
    supervisor: Supervisor<'a>,
    maintenance: Maintenance,
    /// The lock of a restart, which is held until the member is healthy again.
    restart_lock: Option<Lock>,
}

impl<'a> Upkeep<'a> {
    pub(super) fn new(supervisor: Supervisor<'a>) -> Upkeep<'a> {
        let maintenance = compaction::resume(&supervisor.local.config.data_dir, now());
        Upkeep { supervisor, maintenance, restart_lock: None }
    }

    /// Supervises etcd. It returns only after it has told a starting agent that etcd cannot run.
    pub(super) async fn run(mut self) {
        let Err(error) = self.supervise().await;
        if let Some(ready) = self.supervisor.outputs.ready.take() {
            let _ = ready.send(Err(error));
        }
    }

    async fn supervise(&mut self) -> anyhow::Result<Infallible> {
        let mut delay = Duration::ZERO;
        loop {
            let process = self.supervisor.launch(delay > RESTART_DELAY.0).await?;
            let started = Instant::now();
            let Supervisor { local, activity, .. } = self.supervisor;
            let other = rivals::watch(local, self.supervisor.outputs.roster.subscribe(), activity);
            let ended = tokio::select! {
                exit = process.exited() => Err(exit),
                (relation, other) = other => Ok(match relation {
                    Relation::Successor => Stop::Replaced(Box::new(other)),
                    _ => Stop::Suspended(Box::new(other)),
                }),
                () = super::restart::requested(process.pid) => Ok(Stop::Restart),
                stop = self.tend() => Ok(stop),
            };
            self.supervisor.running = None;
            match &ended {
                Err(exit) if exit.has_code && started.elapsed() < STABLE_RUN => {
                    self.supervisor.exits.record()
                }
                Ok(_) | Err(_) => self.supervisor.exits = Exits::default(),
            }
            match ended.map_err(|exit| exit.message) {
                Ok(stop) => {
                    let stopped = match stop {
                        Stop::Restart => process.stop().await,
                        Stop::Damaged => {
                            process.stop().await.and_then(|()| self.supervisor.local.set_data_aside())
                        }
                        // The old cluster may have a primary, which must lose it without delay.
                        Stop::Replaced(other) => {
                            process.kill().await.and_then(|()| self.supervisor.switch_cluster(&other))
                        }
                        Stop::Suspended(rival) => process.kill().await.and(self.supervisor.suspend(&rival)),
                    };
                    delay = stopped.map_or_else(|error| self.pause_after(&error), |()| Duration::ZERO);
                }
                Err(exit)
                    if self.supervisor.outputs.ready.is_some() && self.supervisor.roster().is_none() =>
                {
                    bail!(exit)
                }
                Err(exit) => {
                    self.supervisor.release_agent();
                    let doubled = if started.elapsed() < STABLE_RUN { delay * 2 } else { Duration::ZERO };
                    delay = doubled.clamp(RESTART_DELAY.0, RESTART_DELAY.1);
                    tracing::warn!(restart_in_ms = delay.as_millis(), "{exit}");
                    self.supervisor.outputs.report.send_modify(|report| {
                        report.is_running = false;
                        report.is_healthy = false;
                        report.is_leader = false;
                        report.exits += 1;
                    });
                }
            }
            sleep(span(delay)).await;
        }
    }

    fn pause_after(&self, error: &anyhow::Error) -> Duration {
        self.supervisor.report_problem(&format!("{error:#}"));
        INTERVAL
    }

    /// Observes and acts until etcd has to be stopped.
    async fn tend(&mut self) -> Stop {
        let mut last_answer = Instant::now();
        let mut last_change = Instant::now();
        let started = Instant::now();
        let mut scan = Scan::default();
        loop {
            // The agent's client needs the cluster ID, which a new cluster has only once it answers.
            let before = self.supervisor.roster();
            if before.is_some() || started.elapsed() > SETTLING_TIME {
                self.supervisor.release_agent();
            }
            let seen = self.supervisor.observe(TIMEOUT).await;
            if let Some(replacement) = seen.replacement().await
                && self.supervisor.meet(Relation::Successor, replacement).await == Verdict::Join
            {
                return Stop::Replaced(Box::new(replacement.clone()));
            }
            self.supervisor.remember(&seen, seen.local_id);
            let roster = self.supervisor.roster();
            if roster != before {
                last_change = Instant::now();
                self.supervisor.release_agent();
            }
            if let Some(me) = roster.and_then(|roster| roster.member_id) {
                let member = seen.view.member(me);
                let is_expendable =
                    member.is_some_and(|it| !it.is_learner) && seen.view.has_quorum_without(me);
                if seen.local_id.is_some() || !is_expendable {
                    last_answer = Instant::now();
                } else if last_answer.elapsed() > HANG_TIMEOUT {
                    tracing::warn!(
                        silent_s = last_answer.elapsed().as_secs(),
                        "etcd does not answer; restarting it"
                    );
                    return Stop::Restart;
                }
                let is_replaceable = is_expendable || member.is_some_and(|it| it.is_learner);
                if is_replaceable
                    && seen.local_id.is_some()
                    && matches!(self.supervisor.local.has_data(), Ok(false))
                {
                    tracing::warn!("the files of the local etcd were deleted; joining the cluster again");
                    return Stop::Restart;
                }
                if seen.view.leader.is_some() && member.is_none() {
                    tracing::warn!("the local etcd is no longer a member of its cluster; stopping it");
                    return Stop::Restart;
                }
                if let Some(stop) = self.act(&seen, me).await {
                    return stop;
                }
                if scan.advance(&seen, me).await.is_some_and(|result| self.is_damaged(&seen, me, result)) {
                    return Stop::Damaged;
                }
            }
            sleep(span(self.interval(&seen, last_change.elapsed() < SETTLING_TIME))).await;
        }
    }

    /// The time until the next observation.
    fn interval(&self, seen: &Observation, has_changed_recently: bool) -> Duration {
        let view = &seen.view;
        let is_healthy = view.leader.is_some() && view.members.iter().all(|member| view.is_healthy(member));
        if is_healthy && !view.no_space && !has_changed_recently {
            // Compaction needs an observation in each period.
            IDLE_INTERVAL.min(self.supervisor.local.config.history)
        } else if has_changed_recently && (!is_healthy || view.learner().is_some()) {
            SHORT_INTERVAL
        } else {
            INTERVAL
        }
    }

    async fn act(&mut self, seen: &Observation, me: MemberId) -> Option<Stop> {
        self.check(seen);
        if seen.view.member(me).is_some_and(|member| seen.view.is_healthy(member))
            && let Some(lock) = self.restart_lock.take()
        {
            lock.release().await;
        }
        self.change_members(seen, me).await;
        let task = self.next_task(seen, me)?;
        if !task.needs_lock() {
            return self.perform(seen, me, task).await;
        }
        let lock = Lock::acquire(self.supervisor.local).await;
        let lock = lock
            .inspect_err(|error| tracing::debug!(%error, "could not take etcd's maintenance lock"))
            .ok()??;
        // The previous holder may have changed the cluster since the observation.
        let seen = self.supervisor.observe(TIMEOUT).await;
        let is_still_due = self.next_task(&seen, me) == Some(task);
        let stop = if is_still_due { self.perform(&seen, me, task).await } else { None };
        match stop {
            Some(_) => self.restart_lock = Some(lock),
            None => lock.release().await,
        }
        stop
    }

    async fn change_members(&mut self, seen: &Observation, me: MemberId) {
        let supervisor = &mut self.supervisor;
        let view = &seen.view;
        let local = supervisor.local;
        let url = supervisor.local.peer_url();
        let is_provisional = supervisor.roster().is_some_and(|roster| roster.is_provisional);
        let step_down = supervisor.membership.step_down(now(), me, is_provisional, view);
        let mut change = supervisor.membership.tend(now(), me, view);
        let runs_at_url = seen.local_id == Some(me) && !supervisor.has_old_address;
        match membership::relocate(view, me, &url).filter(|_| runs_at_url) {
            Some(Relocation::Update) => {
                let update = async {
                    anyhow::Ok(seen.leader()?.set_peer_url(me, &url, Instant::now() + TIMEOUT).await?)
                };
                match update.await {
                    Ok(()) => tracing::info!(url, "registered this etcd member's new address"),
                    Err(error) => supervisor.report_problem(&format!(
                        "could not register this etcd member's new address {url}: {error}"
                    )),
                }
            }
            Some(_) => change = Some(Change::Remove(me)),
            None if step_down.is_some() && checked_program(local, &seen.members, false).is_ok() => {
                tracing::warn!(
                    "no third etcd member has joined; this one joins again as a learner, so that etcd does not depend on it"
                );
                change = step_down;
            }
            None => {
                if let Some(step) = placement::step_down(&seen.sites, view, me) {
                    tracing::info!(
                        "leaving etcd, so that the loss of this site leaves a majority of the voters"
                    );
                    change = Some(step);
                }
            }
        }
        if let Some(change) = change {
            supervisor.change(seen, change).await;
        }
    }

    /// Reports members that differ, and returns whether the local one must be replaced.
    fn is_damaged(&self, seen: &Observation, me: MemberId, result: Comparison) -> bool {
        match result {
            Comparison::Equal => {}
            Comparison::Damaged(ids) if ids.contains(&me) => {
                tracing::error!(
                    "the keys of the local etcd differ from those of the majority; joining the cluster again. Check this host's disk"
                );
                return true;
            }
            Comparison::Damaged(ids) => {
                for name in ids.into_iter().map(|id| seen.label(id)) {
                    self.supervisor
                        .report_problem(&format!("the data of etcd member {name} is damaged; {DAMAGE_HINT}"));
                }
            }
            _ => self.supervisor.report_problem(&format!(
                "the keys of the etcd members differ, and no majority shows which are right; {DAMAGE_HINT}"
            )),
        }
        false
    }

    /// Reports the faults that no task repairs.
    fn check(&self, seen: &Observation) {
        let local = self.supervisor.local;
        let problem = if let Err(error) = local.set_marker(BOOTSTRAP, false) {
            format!("{error:#}")
        } else if seen.has_alarm("CORRUPT") {
            "etcd has found corrupt data and rejects writes; see /usr/share/primacy/docs/operations/managed-etcd.md".to_owned()
        } else if self.supervisor.has_old_address {
            format!(
                "etcd still runs at its previous address; run `primacy etcd stop`, and the agent starts it at {}",
                local.peer_url()
            )
        } else {
            return;
        };
        self.supervisor.report_problem(&problem);
    }

    fn next_task(&mut self, seen: &Observation, me: MemberId) -> Option<Task> {
        let local = self.supervisor.local;
        let config = &self.supervisor.local.config;
        let settings = maintenance::Settings {
            quota_bytes: config.quota_bytes,
            retention: span(config.history),
            snapshot_interval: config.snapshot_interval.map(span),
        };
        let observation = maintenance::Observation {
            view: &seen.view,
            me,
            primary: seen.primary.as_deref(),
            running: self.supervisor.running?,
            wanted: self.supervisor.tuner.borrow_mut().decide(now()),
            snapshot_age: snapshots::newest_age(local).map(span),
        };
        self.maintenance.set_sites(seen.sites.clone());
        let before = self.maintenance.checkpoint();
        let task = self.maintenance.next(now(), &settings, &observation);
        if let Some((revision, _)) = self.maintenance.checkpoint().filter(|after| Some(*after) != before) {
            compaction::save(&config.data_dir, revision);
        }
        task
    }

    async fn perform(&mut self, seen: &Observation, me: MemberId, task: Task) -> Option<Stop> {
        let result = self.execute(seen, me, task).await;
        if let Err(error) = &result {
            tracing::warn!(?task, error = format!("{error:#}"), "etcd maintenance failed; retrying later");
        }
        self.maintenance.done(now(), task, result.is_ok());
        (result.is_ok() && matches!(task, Task::Restart(_) | Task::RestartUnstable(_)))
            .then_some(Stop::Restart)
    }

    async fn execute(&mut self, seen: &Observation, me: MemberId, task: Task) -> anyhow::Result<()> {
        let supervisor = &self.supervisor;
        let deadline = Instant::now() + TASK_TIMEOUT;
        match task {
            Task::Compact(revision) => match seen.leader()?.compact(revision.try_into()?, deadline).await {
                // Another agent has compacted further.
                Ok(()) | Err(Error::Refused { code: Code::OutOfRange, .. }) => {}
                Err(error) => bail!(error),
            },
            Task::Defragment(id) | Task::Reclaim(id) => {
                seen.admin(id)?.defragment(deadline).await?;
                tracing::info!(member = seen.label(id), "defragmented an etcd member");
            }
            Task::MoveLeader(id) => {
                supervisor.observer.apply(seen, Change::MoveLeader(id)).await?;
                tracing::info!(member = seen.label(id), "moved etcd's leadership to another member");
            }
            Task::RemoveLearner(id) => {
                supervisor.observer.apply(seen, Change::Remove(id)).await?;
                tracing::warn!(member = seen.label(id), "removed an etcd learner whose database is full; it joins again");
            }
            Task::Restart(wanted) | Task::RestartUnstable(wanted) => {
                // The program may have been replaced by one that must not start.
checked_program(supervisor.local, &seen.members, true)?;
                let tuner = supervisor.tuner.borrow();
                tracing::info!(
                    round_trip_ms = tuner.round_trip().unwrap_or_default().0 / 1000,
                    fsync_ms = tuner.fsync().unwrap_or_default().0 / 1000,
                    election_ms = wanted.election.0 / 1000,
                    "restarting etcd with timeouts that suit the measured latency"
                );
            }
            Task::Snapshot => snapshots::save_automatic(supervisor.local, seen.admin(me)?).await?,
            Task::Disarm => {
                let leader = seen.leader()?;
                for alarm in leader.alarms(deadline).await?.into_iter().filter(|it| it.kind == AlarmKind::NoSpace) {
                    leader.disarm(alarm, deadline).await?;
                }
                tracing::warn!("etcd's database had reached its quota; freed space and cleared the NOSPACE alarm");
            }
            Task::ReportFull => supervisor.report_problem(
                "etcd's live data does not fit its quota, so it rejects writes and no leader can be elected; delete keys \
                 or raise primacy.etcd.quota_bytes on every host",
            ),
        }
        Ok(())
    }
}
