//! Starts etcd: on its data, as a new cluster, or as a new member of an existing cluster.

use super::command_line::{Options, Origin};
use super::local::{BOOTSTRAP, LEFT, remove_tree};
use super::observer::{Observation, TIMEOUT};
use super::process::{Lifetime, Process};
use super::program::find_program;
use super::supervisor::{INTERVAL, SHORT_INTERVAL, Supervisor};
use crate::host::clock::{duration, now};
use crate::host::random;
use crate::store::etcd::roster;
use anyhow::bail;
use primacy_core::policy::etcd::membership::{Identity, Local, Obstacle, Start};
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;
use tokio::time::sleep;

impl Supervisor<'_> {
    /// Returns the etcd that an earlier agent has started, if it is still running.
    pub fn attach(&mut self) -> anyhow::Result<Option<Process>> {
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
        Ok(Some(process))
    }

    /// Returns once etcd has been started. `has_failed` says that the last start did not last.
    ///
    /// # Errors
    /// Only while the agent is starting on a node that has never been a member. Any other agent keeps running, because
    /// it can use the other members.
    pub async fn launch(&mut self, has_failed: bool) -> anyhow::Result<Process> {
        let mut is_hurried = !has_failed;
        loop {
            let pause = match self.step(is_hurried).await {
                Ok(Break(process)) => return Ok(process),
                Ok(Continue(pause)) => pause,
                Err(error) if self.outputs.ready.is_some() && self.roster().is_none() => return Err(error),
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
        if let Some(process) = self.attach()? {
            return Ok(Break(process));
        }
        let has_data = self.local.has_data()?;
        if has_data {
            self.local.set_marker(BOOTSTRAP, false)?;
        }
        // The others may be waiting for this member's vote. An election timeout is at least ten round trips.
        let brief = duration(self.tuner.borrow_mut().decide(now()).election).min(TIMEOUT);
        let seen = self.observe(if has_data && is_hurried { brief } else { TIMEOUT }).await;
        if self.roster().is_some() {
            if let Some(replacement) = seen.replacement().await {
                self.switch_cluster(replacement).inspect_err(|_| {
                    self.outputs.is_replaced.send_replace(true);
                })?;
                return Ok(Continue(Duration::ZERO));
            }
            self.remember(&seen, None);
        }
        let has_left = self.local.has_marker(LEFT);
        if !has_left {
            // A learner that cannot start would keep other nodes from joining.
            self.local.check_ports()?;
            if !has_data {
                find_program(&self.local.config)?;
            }
        }
        let identity = self.roster().and_then(|roster| {
            Some(Identity {
                cluster_id: roster.cluster_id,
                member_id: roster.member_id?,
                was_voter: roster.was_voter,
            })
        });
        let (name, peer_url) = (self.local.name(), &self.local.peer_url());
        let may_bootstrap = self.local.has_marker(BOOTSTRAP);
        let local = Local { name, peer_url, has_data, identity, may_bootstrap, has_left };
        let view = Some(&seen.view).filter(|_| !seen.answers.is_empty());
        let decision = self.membership.start(now(), &local, view);
        self.execute(&seen, decision).await
    }

    async fn execute(
        &mut self,
        seen: &Observation,
        decision: Start,
    ) -> anyhow::Result<ControlFlow<Process, Duration>> {
        match decision {
            Start::Existing => return self.spawn(Origin::Existing).map(Break),
            Start::Bootstrap => {
                tracing::info!("creating a new etcd cluster");
                self.local.set_data_aside()?;
                self.forget_cluster()?;
                return self.spawn(Origin::New(random::nonzero_u64()?)).map(Break);
            }
            Start::Join(id) => {
                // A database without a Raft log would make etcd skip entries. The quorum has all of its contents.
                remove_tree(&self.local.data())?;
                self.remember(seen, Some(id));
                return self.spawn(Origin::Joining(&seen.view)).map(Break);
            }
            Start::Change(change) => {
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
            (Obstacle::Unreachable, Some(error)) => format!("{obstacle} ({error})"),
            (Obstacle::Unreachable, None) => format!(
                "this host has no etcd data and knows no other member; list the others in etcd3.hosts, run `primacy etcd \
                 recover` if the data was lost, or create the file {} to begin a new cluster",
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

    fn spawn(&mut self, origin: Origin<'_>) -> anyhow::Result<Process> {
        let (local, dir) = (self.local, &self.local.config.data_dir);
        let (program, version) = find_program(&local.config)?;
        let timeouts = self.tuner.borrow_mut().decide(now());
        let options = Options::new(local, timeouts);
        // A full disk must not keep etcd from starting: it has allocated its log in advance.
        if let Err(error) = options.save(dir) {
            tracing::warn!(%error, "could not save etcd's options");
        }
        let process =
            Process::spawn(dir, Lifetime::Own, &program, &options.arguments(local, &local.data(), origin))?;
        let (heartbeat_ms, election_ms) = (timeouts.heartbeat.0 / 1000, timeouts.election.0 / 1000);
        tracing::info!(
            pid = process.pid.as_raw_nonzero(),
            version,
            heartbeat_ms,
            election_ms,
            "started etcd"
        );
        self.running = Some(timeouts);
        Ok(process)
    }
}
