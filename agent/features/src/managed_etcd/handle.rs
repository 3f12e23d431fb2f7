//! Runs the supervisor on its own thread, so that a slow etcd disk cannot delay the agent's heartbeats.

use super::command_line::Options;
use super::local::LocalEtcd;
use super::observer::Observer;
use super::process::LOG_FILE;
use super::sampler;
use super::supervisor::{Outputs, Supervisor};
use super::upkeep::Upkeep;
use crate::managed_etcd::report::EtcdReport;
use anyhow::{Context, bail};
use primacy_core::Command;
use primacy_core::policy::etcd::damage::Exits;
use primacy_core::policy::etcd::membership::Membership;
use primacy_core::policy::etcd::timing::{Timeouts, Tuner};
use primacy_etcd::{Admin, Endpoint, Instant};
use primacy_member::host::tasks::spawn_permanent;
use primacy_member::log::log_rotation;
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::settings::Settings;
use primacy_member::status::Shared;
use primacy_member::status::StatusHandle;
use primacy_os::runtime;
use primacy_store::StoreClient;
use primacy_store::backends::etcd::roster::Roster;
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// The time limit for handing etcd's leadership over when the agent exits.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes a host without an etcd member use etcd's leader. That is outside the primary's site, so the connection survives the
/// faults that need an election.
async fn follow_leader(client: primacy_etcd::Client, mut leader: watch::Receiver<Option<Endpoint>>) {
    while leader.changed().await.is_ok() {
        let endpoint = leader.borrow_and_update().clone();
        if let Some(endpoint) = endpoint {
            client.return_to(&endpoint, Instant::now() + HANDOVER_TIMEOUT).await;
        }
    }
}

/// The agent's view of its supervisor. With external etcd there is none, and the methods do nothing.
pub struct Supervision {
    roster: watch::Receiver<Option<Roster>>,
    report: watch::Receiver<EtcdReport>,
    handover: watch::Receiver<Option<(Admin, u64)>>,
    is_spare: watch::Receiver<bool>,
    leader: watch::Receiver<Option<Endpoint>>,
    is_replaced: watch::Receiver<bool>,
}

impl Supervision {
    /// Starts to supervise the local etcd. It waits until the cluster's ID is known or a first attempt to learn it has
    /// failed, but not for a quorum.
    ///
    /// # Errors
    /// If the directory is unusable, or a node that has never been a member cannot become one.
    pub async fn start(settings: &Settings) -> anyhow::Result<Supervision> {
        let (ready, started) = oneshot::channel();
        let outputs = Outputs { ready: Some(ready), ..Outputs::default() };
        let supervision = Supervision {
            roster: outputs.roster.subscribe(),
            report: outputs.report.subscribe(),
            handover: outputs.handover.subscribe(),
            is_spare: outputs.is_spare.subscribe(),
            leader: outputs.leader.subscribe(),
            is_replaced: outputs.is_replaced.subscribe(),
        };
        let Some(local) = LocalEtcd::of(settings) else { return Ok(supervision) };
        let claim = local.claim()?;
        runtime::spawn_thread("etcd-supervisor", async move || {
            let _claim = claim;
            supervise(&local, outputs).await;
        })?;
        started.await.context("etcd's supervisor has failed")??;
        Ok(supervision)
    }

    /// The state of the local member.
    pub fn report(&self) -> watch::Receiver<EtcdReport> {
        self.report.clone()
    }

    /// Keeps the endpoints of `client` current, and shuts the agent down if its etcd cluster is replaced. Returns the state of the
    /// local member, which is `None` on a host without one.
    pub fn connect(&self, client: &StoreClient, status: &StatusHandle) -> Shared<Option<EtcdReport>> {
        let local = Shared::default();
        let StoreClient::Etcd(client) = client else { return local };
        let mut roster = self.roster.clone();
        let client = client.etcd.clone();
        spawn_permanent(follow_leader(client.clone(), self.leader.clone()));
        spawn_permanent(async move {
            while roster.changed().await.is_ok() {
                let voters = roster.borrow_and_update().as_ref().map(Roster::voter_endpoints);
                voters.inspect(|voters| client.set_others(voters));
            }
        });
        let mut report = self.report();
        let shared = local.clone();
        let is_spare = self.is_spare.clone();
        spawn_permanent(async move {
            while report.changed().await.is_ok() {
                // The metrics of a host without a member would report an unhealthy one.
                let latest = report.borrow_and_update().clone();
                shared.set(Some(latest).filter(|_| !*is_spare.borrow()));
            }
            if shared.get().is_some() || *is_spare.borrow() {
                tracing::error!(
                    standing = "etcd supervisor",
                    "etcd's supervisor has failed, so etcd is no longer restarted or maintained; restart the agent"
                );
                shared.set(Some(EtcdReport::default()));
            }
        });
        let replaced = self.replaced();
        let status = status.clone();
        spawn_permanent(async move {
            replaced.await;
            status.send(Command::Shutdown);
        });
        local
    }

    /// Completes when the agent has to restart in order to use a recovered etcd cluster.
    pub fn replaced(&self) -> impl Future<Output = ()> + use<> {
        let mut is_replaced = self.is_replaced.clone();
        async move {
            if is_replaced.wait_for(|is_replaced| *is_replaced).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Hands etcd's leadership over, because the host may be about to shut down. etcd keeps running.
    ///
    /// # Errors
    /// If the cluster was replaced, so that the service manager starts the agent again.
    pub async fn finish(self) -> anyhow::Result<()> {
        if self
            .roster
            .borrow()
            .as_ref()
            .is_some_and(|it| it.recovered.as_ref().is_some_and(|it| it.rival.is_some()))
            && *self.is_replaced.borrow()
        {
            bail!("the recovered etcd cluster was stopped, so this member cannot be the primary");
        }
        if *self.is_replaced.borrow() {
            bail!("the etcd cluster has been replaced; start the agent again to use the new one");
        }
        let handover = self.handover.borrow().clone();
        if let Some((leader, successor)) = handover {
            match leader.move_leader(successor, Instant::now() + HANDOVER_TIMEOUT).await {
                Ok(()) => tracing::info!("moved etcd's leadership to another member"),
                Err(error) => tracing::info!(%error, "could not move etcd's leadership to another member"),
            }
        }
        Ok(())
    }
}

/// Reads the roster, and updates its copy.
fn load_roster(local: &LocalEtcd) -> Option<Roster> {
    let mut roster = local.roster()?;
    let copy = Roster::load_copy(&local.settings).filter(|copy| copy.cluster_id == roster.cluster_id);
    if copy.is_some_and(|copy| copy.member_id != roster.member_id) {
        // An agent has run without this directory's volume, and may have removed the member. The copy is the only record of that.
        roster.was_voter = false;
    } else {
        roster.save_copy(&local.settings);
    }
    Some(roster)
}

async fn supervise(local: &LocalEtcd, mut outputs: Outputs) {
    let observer = match Observer::new(local) {
        Ok(observer) => observer,
        Err(error) => return drop(outputs.ready.take().map(|ready| ready.send(Err(error)))),
    };
    spawn_permanent(super::restart::end_short_log(local.clone()));
    spawn_permanent(super::versions::watch_program(local.clone()));
    spawn_permanent(log_rotation::run(local.path(LOG_FILE)));
    outputs.roster.send_replace(load_roster(local));
    let timeouts =
        Options::load(&local.config.data_dir).map_or(Timeouts::DEFAULT, |options| options.timeouts());
    let tuner = RefCell::new(Tuner::new(timeouts));
    let sampler = sampler::run(local, outputs.roster.subscribe(), outputs.report.subscribe(), &tuner);
    let supervisor = Supervisor {
        local,
        observer,
        membership: Membership::default(),
        tuner: &tuner,
        outputs,
        running: None,
        has_old_address: false,
        exits: Exits::default(),
        has_passed_trial: false,
        activity: &Cell::default(),
        is_roster_unsaved: false,
        change_failures: LogRateLimiter::default(),
        problems: LogRateLimiter::default(),
    };
    tokio::select! {
        () = Upkeep::new(supervisor).run() => {}
        never = sampler => match never {},
    }
}
