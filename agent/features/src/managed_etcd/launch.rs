//! Starts etcd: on its data, as a new cluster, or as a new member of an existing cluster.

use super::command_line::{Options, Origin};
use super::local::{BOOTSTRAP, LEFT, create_dir, remove_tree};
use super::observer::{Answer, Observation, TIMEOUT};
use super::process::{Lifetime, Process};
use super::program::Program;
use super::supervisor::{INTERVAL, SHORT_INTERVAL, Supervisor};
use super::versions::{checked_program, must_shorten_log};
use super::{rivals, trial};
use anyhow::bail;
use primacy_core::policy::etcd::damage::Exits;
use primacy_core::policy::etcd::membership::{Change, Identity, Local, Obstacle, Start};
use primacy_core::policy::etcd::placement;
use primacy_core::policy::etcd::recovery::{Activity, Relation, Verdict};
use primacy_member::host::clock::{duration, now};
use primacy_member::log::rate_limit;
use primacy_os::random;
use primacy_store::backends::etcd::{last_used_cluster_id, roster};
use primacy_store::records::split::HINT as TWO_CLUSTERS_HINT;
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;
use tokio::time::sleep;

/// The time between two observations on a host that runs no etcd because of its site.
const SPARE_INTERVAL: Duration = Duration::from_secs(3);

impl Supervisor<'_> {
    /// Returns the etcd that an earlier agent has started, if it is still running.
    pub(super) fn attach(&mut self) -> anyhow::Result<Option<Process>> {
        let dir = &self.local.config.data_dir;
        let Some(process) = Process::find(dir)? else {
            Process::reap_previous(dir);
            return Ok(None);
        };
        let wanted = Options::new(self.local, self.tuner.borrow_mut().decide(now()));
        let running = Options::load(dir).unwrap_or_else(|| wanted.clone());
        if running.configured != wanted.configured {
            tracing::warn!(
                "etcd is running with earlier settings; run `primacy etcd stop` on one host at a time, and the agent \
                 restarts it with the new ones"
            );
        }
        tracing::info!(pid = process.pid.as_raw_nonzero(), "etcd is already running");
        self.running = Some(running.timeouts());
        self.has_old_address = running.peer_url() != wanted.peer_url();
        self.activity.set(Activity::working(now()));
        Ok(Some(process))
    }

    /// Returns once etcd has been started. `has_failed` says that the last start did not last.
    ///
    /// # Errors
    /// Only while the agent is starting on a node that has never been a member. Any other agent keeps running, because
    /// it can use the other members.
    pub(super) async fn launch(&mut self, has_failed: bool) -> anyhow::Result<Process> {
        let mut is_hurried = !has_failed;
        loop {
            let pause = match self.step(is_hurried).await {
                Ok(Break(process)) => return Ok(process),
                Ok(Continue(pause)) => pause,
                Err(error)
                    if self.outputs.ready.is_some()
                        && roster::Roster::last_known(&self.local.settings).is_none() =>
                {
                    return Err(error);
                }
                Err(error) => {
                    self.report_problem(&format!("cannot start etcd: {error:#}"));
                    INTERVAL
                }
            };
            is_hurried = false;
            if !pause.is_zero() {
                self.release_agent();
            }
            sleep(pause).await;
        }
    }

    async fn step(&mut self, is_hurried: bool) -> anyhow::Result<ControlFlow<Process, Duration>> {
        if *self.outputs.is_replaced.borrow() {
            return Ok(Continue(INTERVAL));
        }
        // The directory may have been deleted while the agent was running.
        create_dir(&self.local.config.data_dir)?;
        if let Some(process) = self.attach()? {
            return Ok(Break(process));
        }
        let has_data = self.local.has_data()?;
        if has_data {
            self.local.set_marker(BOOTSTRAP, false)?;
        }
        // The others may be waiting for this member's vote. An election timeout is at least ten round trips.
        let brief = duration(self.tuner.borrow_mut().decide(now()).election).min(TIMEOUT);
        // A host that returns must not miss a recovery that has happened meanwhile.
        let brief = if self.outputs.ready.is_some() { brief.max(TIMEOUT / 2) } else { brief };
        let timeout = if has_data && is_hurried { brief } else { TIMEOUT };
        let rival = rivals::find(self.local, self.roster(), false, timeout);
        let (seen, rival) = tokio::join!(self.observe(timeout), rival);
        if self.roster().is_some() {
            if let Some(pause) = self.give_way(&seen, rival).await? {
                return Ok(Continue(pause));
            }
            self.remember(&seen, None);
        }
        let has_left = self.local.has_marker(LEFT);
        let name = self.local.name();
        let peer_url = &self.local.peer_url();
        let stays_out = !has_left && placement::stays_out(&seen.sites, &seen.view, name, peer_url);
        if seen.view.leader.is_some() {
            self.note_spare(stays_out);
        }
        if !has_data && *self.outputs.is_spare.borrow() && !self.local.has_marker(BOOTSTRAP) {
            self.remember(&seen, None);
            self.outputs.leader.send_replace(seen.leader().ok().map(|admin| admin.endpoint().clone()));
            return Ok(Continue(SPARE_INTERVAL));
        }
        if !has_left {
            // A learner that cannot start would keep other nodes from joining.
            self.local.check_ports()?;
            if !has_data {
                Program::of(&self.local.config)?;
            }
        }
        let identity = self.roster().and_then(|roster| {
            Some(Identity {
                cluster_id: roster.cluster_id,
                member_id: roster.member_id?,
                was_voter: roster.was_voter,
            })
        });
        let may_bootstrap = self.local.has_marker(BOOTSTRAP);
        let local = Local { name, peer_url, has_data, identity, may_bootstrap, has_left };
        let view = Some(&seen.view).filter(|_| !seen.answers.is_empty());
        let decision = match self.membership.start(now(), &local, view) {
            // It has left by itself, and joins again when its site needs it.
            Start::Removed if stays_out => Start::DiscardData,
            decision => decision,
        };
        self.execute(&seen, decision).await
    }

    fn note_spare(&self, is_spare: bool) {
        if self.outputs.is_spare.send_replace(is_spare) != is_spare && is_spare {
            tracing::info!(
                "this host runs no etcd member, because its site has one; it joins if that member is removed"
            );
        }
    }

    /// Applies the verdict on another cluster that a recovery has created or was meant to replace. Returns a pause unless the local
    /// etcd may start.
    async fn give_way(
        &mut self,
        seen: &Observation,
        found: Option<(Relation, Answer)>,
    ) -> anyhow::Result<Option<Duration>> {
        let successor = seen.replacement().await.map(|answer| (Relation::Successor, answer.clone()));
        let rival = self.recovered().and_then(|recovered| recovered.rival);
        if let Some((relation, other)) = successor.or(found) {
            match self.meet(relation, &other).await {
                Verdict::Join => {
                    self.switch_cluster(&other).inspect_err(|_| {
                        self.outputs.is_replaced.send_replace(true);
                    })?;
                    return Ok(Some(Duration::ZERO));
                }
                Verdict::Suspend if rival.is_some() && rate_limit::is_due("etcd split") => {
                    self.note_split(&other.admin.endpoint().to_string(), self.local.name()).await;
                }
                Verdict::Suspend
                    if rival.is_none() && rivals::has_primary(self.local, &other, INTERVAL).await =>
                {
                    return self.suspend(&other).map(|()| Some(Duration::ZERO));
                }
                _ => {}
            }
        }
        let Some(rival) = rival else { return Ok(None) };
        self.report_problem(&format!(
            "needs an operator: the etcd cluster that was recovered on this host stays stopped, because cluster {rival:x} \
             was running beside it. PostgreSQL's data is kept; {TWO_CLUSTERS_HINT}"
        ));
        Ok(Some(INTERVAL))
    }

    async fn execute(
        &mut self,
        seen: &Observation,
        decision: Start,
    ) -> anyhow::Result<ControlFlow<Process, Duration>> {
        match decision {
            Start::Existing => {
                let program = checked_program(self.local, &seen.members, true)?;
                if self.is_data_unusable(seen, &program).await {
                    tracing::error!(
                        "etcd keeps exiting on its data, but runs without it; joining the cluster again. Check this host's disk"
                    );
                    self.local.set_data_aside()?;
                    return Ok(Continue(Duration::ZERO));
                }
                if self.is_unused() {
                    self.update_recovered(|recovered| recovered.has_started = true)?;
                }
                return self.spawn(&program, Origin::Existing).map(Break);
            }
            Start::Bootstrap => {
                let program = checked_program(self.local, &[], false)?;
                tracing::info!("creating a new etcd cluster");
                self.local.set_data_aside()?;
                self.forget_cluster()?;
                return self.spawn(&program, Origin::New(random::nonzero_u64()?)).map(Break);
            }
            Start::Join(id) => {
                let program = checked_program(self.local, &seen.members, false)?;
                self.exits = Exits::default();
                // A database without a Raft log would make etcd skip entries. The quorum has all of its contents.
                remove_tree(&self.local.data())?;
                self.remember(seen, Some(id));
                return self.spawn(&program, Origin::Joining(&seen.view)).map(Break);
            }
            Start::Change(change) => {
                if !self.is_ready_for(seen, change).await? {
                    return Ok(Continue(Duration::ZERO));
                }
                self.remember(seen, None);
                self.change(seen, change).await;
                return Ok(Continue(SHORT_INTERVAL));
            }
            Start::DiscardData => self.local.set_data_aside()?,
            Start::Removed => {
                self.local.set_marker(LEFT, true)?;
                self.local.set_data_aside()?;
                let marker = self.local.path(LEFT);
                self.report_wait(&format!(
                    "this node was removed from etcd; to join again, delete {}",
                    marker.display()
                ));
            }
            Start::Wait(obstacle) => {
                self.remember(seen, None);
                self.report_wait(&format!("waiting to join etcd: {}", self.explain(seen, &obstacle)));
                if matches!(obstacle, Obstacle::OtherLearner(_) | Obstacle::Unhealthy(_)) {
                    return Ok(Continue(SHORT_INTERVAL));
                }
            }
            Start::Refuse(obstacle) => bail!("{} cannot join etcd: {obstacle}", self.local.name()),
        }
        Ok(Continue(INTERVAL))
    }

    /// Fails if this host could not become a member after `change`. Returns false if the checks have outdated the observation.
    async fn is_ready_for(&mut self, seen: &Observation, change: Change) -> anyhow::Result<bool> {
        let program = checked_program(self.local, &seen.members, false)?;
        trial::reach_peers(&seen.view).await?;
        // From the second member's promotion until this one's, etcd depends on two hosts.
        if matches!(change, Change::Promote(_)) && seen.view.voters().count() == 1 && !self.has_passed_trial {
            trial::run(self.local, &program).await?;
            self.has_passed_trial = true;
            return Ok(false);
        }
        Ok(true)
    }

    /// Whether the local data keeps etcd from running, and the cluster can do without it.
    async fn is_data_unusable(&mut self, seen: &Observation, program: &Program) -> bool {
        let Some(me) = self.roster().and_then(|roster| roster.member_id) else { return false };
        if self.exits.should_replace(&seen.view, me) {
            return true;
        }
        if self.exits.wants_trial(&seen.view, me) && trial::has_space(self.local) {
            match trial::run(self.local, program).await {
                Ok(()) => self.exits.record_trial(),
                Err(error) => self.report_wait(&format!("{error:#}")),
            }
        }
        false
    }

    fn explain(&self, seen: &Observation, obstacle: &Obstacle) -> String {
        if let Some(other) = seen.foreign.first() {
            return format!(
                "{} belongs to etcd cluster {:x}, not {:x}; correct etcd3.hosts or, if the cluster was recreated, delete \
                 {} and restart the agent",
                other.admin.endpoint(),
                other.status.header.cluster_id,
                seen.view.cluster_id,
                self.local.path(roster::FILE).display()
            );
        }
        match (obstacle, &seen.error) {
            (Obstacle::Unreachable, Some(error)) if error.to_string().to_lowercase().contains("certificate") => format!(
                "the other etcd members and this host do not accept each other's certificates ({error}); if this host has \
                 missed `primacy rotate`, see \"A host is down\" in /usr/share/primacy/docs/operations/security.md"
            ),
            (Obstacle::Unreachable, Some(error)) => format!("{obstacle} ({error})"),
            (Obstacle::Unreachable, None) if last_used_cluster_id(&self.local.settings).is_some() => {
                "this host has lost its etcd data and knows no other member; list the other hosts in etcd3.hosts and \
                 restart the agent. If there are none, see \"etcd has no quorum\" in /usr/share/primacy/docs/operations/runbook.md"
                    .to_owned()
            }
            (Obstacle::Unreachable, None) => format!(
                "this host has no etcd data and knows no other member; list the other hosts in etcd3.hosts and restart the \
                 agent. Only on the first host of a new cluster, create the file {} instead",
                self.local.path(BOOTSTRAP).display()
            ),
            _ => obstacle.to_string(),
        }
    }

    fn report_wait(&self, message: &str) {
        if self.problems.is_due(now(), message).is_some() {
            tracing::warn!("{message}");
        }
    }

    /// Keeps the agent from pinning the ID of a cluster that a bootstrap replaces.
    fn forget_cluster(&mut self) -> anyhow::Result<()> {
        if self.outputs.roster.send_replace(None).is_some() {
            self.outputs.is_replaced.send_replace(self.outputs.ready.is_none());
        }
        self.local.set_marker(roster::FILE, false)
    }

    fn spawn(&mut self, program: &Program, origin: Origin<'_>) -> anyhow::Result<Process> {
        let local = self.local;
        let dir = &self.local.config.data_dir;
        let timeouts = self.tuner.borrow_mut().decide(now());
        let mut options = Options::new(local, timeouts);
        options.shortens_log = must_shorten_log(local, program);
        // A full disk must not keep etcd from starting: it has allocated its log in advance.
        if let Err(error) = options.save(dir) {
            tracing::warn!(%error, "could not save etcd's options");
        }
        let arguments = options.arguments(local, program, &local.data(), origin);
        let process = Process::spawn(dir, Lifetime::Own, &program.path, &arguments)?;
        let heartbeat_ms = timeouts.heartbeat.0 / 1000;
        let election_ms = timeouts.election.0 / 1000;
        tracing::info!(
            pid = process.pid.as_raw_nonzero(),
            version = program.version.to_string(),
            heartbeat_ms,
            election_ms,
            "started etcd"
        );
        self.running = Some(timeouts);
        self.has_old_address = false;
        self.has_passed_trial = false;
        Ok(process)
    }
}
