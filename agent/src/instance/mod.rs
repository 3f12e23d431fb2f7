//! The core's orders, carried out on the local PostgreSQL.
//!
//! What makes PostgreSQL run or end goes through the guard; everything else is `primacy-postgres`'. What is decided
//! here is only what belongs at the edge: an order that comes too late, or without an armed guard, isn't begun (hazard
//! L01), and what describes the copy of the data is durable before anything happens to it.

pub mod archive;
mod asides;
mod below;
mod drought;
mod exits;
mod guard;
mod health;
mod hooks;
mod log_rotation;
mod look;
pub mod losses;
pub mod member_addresses;
mod mend;
pub mod missing;
#[cfg(test)]
mod parity;
pub mod preflight;
pub mod progress;
mod reclaim;
pub mod resting;
mod restore;
pub mod saved;
mod search;
mod setup;
mod slot_upkeep;
mod slots;
mod storage;
mod volume;
mod without_sql;

use crate::config::Settings;
use crate::host::clock::{BootClock, instant, now};
use crate::status::StatusHandle;
use crate::store::directory::Directory;
use crate::telemetry::rate_limit::LogRateLimiter;
use anyhow::Context;
use below::GuardRunner;
use drought::ReplicationStall;
use guard::GuardClient;
use primacy_core::instance::{
    Failure, Instance, Observation, Op, Operation, OperationResult, PersistentState,
};
use primacy_core::{Epoch, Guard, Name, Node, Nonce, Span, Time, quorum};
use primacy_driver::Clock;
use primacy_guard::client::Place;
use primacy_guard::server::Options;
use primacy_postgres::{Acks, Error, Postgres, Upstream, files};
use search::Search;
use setup::adapter;
pub use setup::{desired_config, fits, try_parameters};
use slots::Slots;
use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::sync::Arc;
use storage::Storage;

/// How long a look at the instance may take. A server that doesn't answer for longer isn't well.
const LOOK: Span = Span::secs(3);

/// The pause between two looks shortly after something has happened.
const BUSY: Span = Span::millis(200);

/// Of the time for an orderly stop so much is kept for killing whoever doesn't end.
const KILLING: Span = Span::secs(1);

/// The limit for a step whose progress cannot be measured, within an operation that may take much longer.
const STEP: Span = Span::secs(60);

/// Between two tries of the same step.
const AGAIN: Span = Span::millis(30);

/// See the [module](self).
pub struct InstanceManager {
    archiver: archive::Archiver,
    settings: Arc<Settings>,
    run_dir: PathBuf,
    board: StatusHandle,
    directory: Directory,
    postgres: Postgres,
    guard: GuardClient,
    /// The member and epoch it was last told to follow. After a restart of the agent none, and it is told anew.
    source: RefCell<Option<(Name, Epoch)>>,
    drought: RefCell<ReplicationStall>,
    complaint: LogRateLimiter,
    /// The source has no more the WAL that is needed next.
    starved: Cell<bool>,
    /// What finds that out.
    search: RefCell<Search>,
    /// The members that slots were last kept for, and when.
    slots: RefCell<Slots>,
    /// Since when a copy that is to be rewound can't be recovered first.
    unrecovered: Cell<Option<Time>>,
    /// There is no room for more.
    full: Cell<bool>,
    /// At the last look it ran.
    runs: Cell<bool>,
    /// The reign in which its first statements were done: what they wrote outlives a crash.
    opened: Cell<Option<(Epoch, Nonce)>>,
    /// A PostgreSQL that wasn't ours was found at the start.
    foreign: Cell<bool>,
    /// When the instance last changed.
    changed: Cell<Time>,
    last: RefCell<Instance>,
    /// An operation may have changed the synchronous standbys or the role since `last` was observed.
    outdated: Cell<bool>,
    storage: Storage,
    health: RefCell<health::History>,
    exits: RefCell<exits::Exits>,
    restore_watch: RefCell<restore::Watch>,
    without_sql: LogRateLimiter,
}

impl InstanceManager {
    /// The instance of these settings. Takes hold of what an agent before this one left running; what runs without a
    /// guard is killed, if it is ours.
    pub async fn begin(
        settings: Arc<Settings>,
        run_dir: PathBuf,
        board: StatusHandle,
        directory: Directory,
    ) -> anyhow::Result<InstanceManager> {
        let data_dir = settings.postgres.data_dir.clone();
        let program = primacy_guard::client::program().context("find this program's own file")?;
        let storage = Storage::of(data_dir.clone());
        let watchdog = settings.watchdog.clone();
        let options = Options { run_dir: run_dir.clone(), data_dir, watchdog };
        let guard = GuardClient::new(Place { program, options }).context("open /proc")?;
        let postgres = adapter(&settings, run_dir.clone())?;
        let local = InstanceManager {
            archiver: archive::Archiver::start(postgres.clone(), board.clone(), directory.clone()),
            settings,
            run_dir,
            board,
            directory,
            postgres,
            guard,
            source: RefCell::default(),
            drought: RefCell::default(),
            complaint: LogRateLimiter::default(),
            starved: Cell::new(false),
            search: RefCell::default(),
            slots: RefCell::default(),
            unrecovered: Cell::new(None),
            full: Cell::new(false),
            runs: Cell::new(false),
            opened: Cell::new(None),
            foreign: Cell::new(false),
            changed: Cell::new(now()),
            last: RefCell::new(Instance::Unknown),
            outdated: Cell::new(false),
            storage,
            health: RefCell::default(),
            exits: RefCell::default(),
            restore_watch: RefCell::default(),
            without_sql: LogRateLimiter::default(),
        };
        local.publish_losses();
        local.look_for_half_filled();
        tokio::spawn(progress::watch(local.postgres.clone(), local.board.clone()));
        tokio::spawn(asides::tend(local.postgres.clone(), local.settings.aside));
        tokio::spawn(log_rotation::run(local.postgres.log()));
        local.adopt().await;
        local.end_leftovers().await;
        Ok(local)
    }

    /// The PostgreSQL of this instance, for what needs no order.
    pub fn postgres(&self) -> Postgres {
        self.postgres.clone()
    }

    async fn adopt(&self) {
        if let Some(status) = self.guard.adopt().await {
            tracing::info!(armed = ?status.armed, "found the guard of an earlier agent");
            if self.guard.any_left().await
                && let Err(error) = self.postgres.take_over_acks(instant(now() + LOOK)).await
            {
                tracing::warn!(%error, "could not tell PostgreSQL whether commits wait for standbys");
            }
            return;
        }
        if !self.guard.any_left().await {
            self.guard.end_watchdog();
            return;
        }
        if self.postgres.identity().is_none() {
            self.foreign.set(true);
            return;
        }
        if self.settings.core.paused {
            // A person has started it. A guard takes hold of it by itself.
            tracing::info!("PostgreSQL runs without a guard, as there is a pause: starts one");
            self.guard.fence().await;
            return;
        }
        tracing::warn!("PostgreSQL runs without a guard: kills it");
        if !self.guard.kill().await {
            tracing::error!("some processes of PostgreSQL are not gone yet");
        }
    }

    /// What is durable about the copy of the data.
    ///
    /// # Errors
    /// If it can't be read.
    pub fn saved(&self) -> anyhow::Result<PersistentState> {
        Ok(saved::load(&self.settings.postgres.data_dir, &self.run_dir)?)
    }

    async fn carry_out(&self, order: &Operation) -> Result<(), Failure> {
        if order.op != Op::Kill {
            files::settled().await;
        }
        let saved = self.save(order).await;
        if !matches!(order.op, Op::Look | Op::Stop | Op::Kill) {
            saved?;
        }
        if now() >= order.start_by {
            return Err(Failure::TooLate);
        }
        if order.op.enables_writes() && !self.guard.is_armed(order.epoch).await {
            return Err(Failure::TooLate);
        }
        let by = instant(order.until);
        let has_password = self.settings.postgres.replication.password.is_some();
        let below = GuardRunner { guard: &self.guard, epoch: order.epoch, until: order.until, has_password };
        let identity = || saved::identity(&order.saved).unwrap_or_default();
        match &order.op {
            Op::Look => Ok(()),
            Op::Initdb => self.initdb(&identity(), by).await,
            Op::Clone(from) => self.copy(from, order, &identity()).await,
            Op::Rewind(from) => self.rewind(from, order).await,
            Op::SetAside => self.set_aside(order).await,
            Op::StartStandby => {
                self.accept_own_recovery()?;
                self.source.replace(None);
                self.delay_restart().await;
                self.postgres.start_standby(&below, by).await.map_err(failure)
            }
            Op::StartInPlace => {
                self.source.replace(None);
                self.postgres.start_in_place(&below, by).await.map_err(failure)?;
                self.open(order).await
            }
            Op::Follow(from) => {
                let source = self.upstream(from)?;
                self.postgres.follow(&source, &self.history(), by).await.map_err(failure)?;
                self.source.replace(Some((from.clone(), order.saved.highest)));
                self.drought.take();
                self.restore_watch.take();
                self.forget_wal();
                Ok(())
            }
            Op::CloseSources => {
                self.source.replace(None);
                self.postgres.close_sources(by).await.map_err(failure)
            }
            Op::Promote => {
                self.before_promotion(order).await?;
                self.postgres.promote(order.epoch.0, by).await.map_err(failure)?;
                self.source.replace(None);
                // Others are about to ask for them.
                self.keep_slots(true);
                self.open(order).await
            }
            Op::Settle => self.settle(by.min(instant(now() + STEP))).await,
            Op::Require(acks) => self.postgres.require(&asked(acks), by).await.map_err(failure),
            Op::Checkpoint => {
                self.postgres.restore_login(by).await;
                self.postgres.checkpoint_until_short(by).await.map_err(failure)
            }
            // Whoever is left by then is killed, and that takes its time, too.
            Op::Stop => {
                self.before_stop(order).await;
                self.postgres.stop(&below, instant(order.until - KILLING)).await.map_err(failure)
            }
            Op::Kill => {
                while !self.guard.signal_all().await {
                    BootClock.sleep_until(now() + AGAIN).await;
                }
                self.foreign.set(false);
                Ok(())
            }
        }
    }

    async fn initdb(
        &self,
        identity: &serde_json::Value,
        by: primacy_postgres::Instant,
    ) -> Result<(), Failure> {
        let allowed = crate::instance::preflight::check_initdb(&self.settings, &self.directory);
        allowed.map_err(|why| Failure::Other(why.to_string().into()))?;
        self.check_volume()?;
        saved::forget_mending(&self.settings.postgres.data_dir).map_err(unsaved)?;
        let made = self.postgres.initdb(identity, by).await;
        made.map(|()| self.plan_filling()).map_err(failure)
    }

    /// Takes a new copy, of a standby that offers it or else of this primary.
    async fn copy(
        &self,
        from: &Name,
        order: &Operation,
        identity: &serde_json::Value,
    ) -> Result<(), Failure> {
        let by = instant(order.until);
        self.check_volume()?;
        saved::forget_mending(&self.settings.postgres.data_dir).map_err(unsaved)?;
        let source = self.upstream(from)?;
        self.postgres.await_admission(&source, by.min(instant(now() + LOOK))).await;
        asides::warn_if_short(&self.postgres);
        let spared = self.directory.lock().to_copy_from(&self.settings.name, order.epoch);
        let of_leader = self.board.lock().copy_leader;
        if let Some((standby, address)) = spared.filter(|_| !of_leader) {
            tracing::info!("copies {standby}, as it has the tag clonefrom");
            // The new standby will stream from the leader.
            self.postgres.reserve_slot(&source, by).await;
            match self.clone_with_room(&address, identity, by).await {
                Ok(()) => return Ok(()),
                Err(error) => tracing::warn!(%error, "no copy of {standby}: copies {from}"),
            }
        }
        self.clone_with_room(&source, identity, by).await.map_err(failure)?;
        self.board.lock().copy_leader = false;
        Ok(())
    }

    /// The first statements on a writable server. Only a bootstrap depends on them: without its roles it would have no standbys.
    async fn open(&self, order: &Operation) -> Result<(), Failure> {
        let by = instant(order.until.min(now() + STEP));
        let nonce = order.saved.lineage.last().map_or(Nonce(0), |(_, nonce)| *nonce);
        let reign = Some((order.epoch, nonce));
        if self.opened.get() == reign {
            self.await_standbys().await;
            return Ok(());
        }
        let bootstraps = self.board.lock().node.as_ref().is_none_or(|node| node.view().rule.is_none());
        if order.op == Op::StartInPlace && bootstraps {
            while let Err(error) = self.postgres.prepare_roles(by).await {
                if instant(now()) >= by || !self.guard.any_left().await {
                    return Err(failure(error));
                }
                tracing::warn!(%error, "could not create the roles; retrying");
                BootClock.sleep_until(now() + AGAIN).await;
            }
        }
        match self.postgres.mark_epoch(order.epoch.0, nonce.0, self.postgres.brief_deadline(by)).await {
            Ok(()) => self.opened.set(reign),
            Err(error) => {
                tracing::warn!(%error, "primacy.epoch was not updated; the setting is only informational")
            }
        }
        if order.op == Op::StartInPlace {
            self.fill();
        }
        Ok(())
    }

    /// Standbys are back a tenth of a second after a restart in place. Without them the first order would name nobody for commits to wait
    /// for, and clients would have to wait for a second one.
    async fn await_standbys(&self) {
        let end = now() + BUSY;
        let some =
            |node: &Node| node.view().rule.as_ref().is_some_and(|rule| !rule.quorum.members.is_empty());
        let waited_for = self.board.lock().node.as_ref().is_some_and(some);
        while waited_for && now() < end {
            match self.postgres.probe(instant(end)).await {
                Ok(standing) if standing.followers.is_empty() => BootClock.sleep_until(now() + AGAIN).await,
                Ok(_) | Err(_) => return,
            }
        }
    }

    /// Makes durable what describes the copy of the data, before anything happens to it. A copy that is being made
    /// gets its own with it; one that an unheard order has made keeps its own. A kill waits for no disk.
    async fn save(&self, order: &Operation) -> Result<(), Failure> {
        if order.op == Op::Kill {
            return Ok(());
        }
        let failed =
            |what: &str, why: &dyn std::fmt::Display| Failure::Other(format!("{what}: {why}").into());
        let highest = PersistentState { highest: order.saved.highest, ..PersistentState::default() };
        let stored = saved::store(&self.run_dir, &highest).await;
        stored.map_err(|why| failed("save the highest epoch", &why))?;
        let data_dir = &self.settings.postgres.data_dir;
        if order.saved.mending {
            // Nothing can be said of half a copy but that it is one, and that is durable already.
            return Ok(());
        }
        let has_data = data_dir.join("PG_VERSION").try_exists();
        if order.op.replaces_data() || !has_data.map_err(|why| failed("look at the data directory", &why))? {
            return Ok(());
        }
        let known = saved::read(data_dir).map_err(|why| failed("read what was saved", &why))?;
        if known.is_none() && !saved::describes(&order.saved) {
            return Ok(());
        }
        if known.unwrap_or_default().copy != order.saved.copy {
            return Err(failed("save", &"another copy of the data lies there"));
        }
        let identity = saved::identity(&order.saved).map_err(|why| failed("save", &why))?;
        self.postgres.set_identity(&identity).await.map_err(failure)
    }

    fn upstream(&self, name: &Name) -> Result<Upstream, Failure> {
        let contents = self.directory.lock();
        let member = contents.last_seen.get(name.as_str());
        let (host, port) = member
            .and_then(|member| member.address())
            .ok_or_else(|| Failure::Other(format!("{name} has not published its address").into()))?;
        Ok(Upstream { host, port })
    }
}

impl primacy_driver::Postgres for InstanceManager {
    async fn perform(&self, order: Operation) -> OperationResult {
        let _doing = Doing::begin(&self.board, activity(&order.op));
        self.changed.set(now());
        let stops = matches!(order.op, Op::Stop | Op::Kill);
        if stops {
            self.exits.borrow_mut().expect();
        }
        if stops || order.op.enables_writes() || matches!(order.op, Op::Require(_)) {
            self.outdated.set(true);
        }
        let failure = tokio::select! {
            biased;
            done = self.carry_out(&order) => done.err(),
            () = BootClock.sleep_until(order.until) => Some(Failure::TimedOut),
            // A look would hang as well.
            () = self.hangs(&order.op) => {
                return OperationResult { failure: Some(Failure::TimedOut), found: Observation::NOTHING };
            }
        };
        let found = self.look().await;
        if order.op == Op::Kill {
            // The processes may still be exiting.
            self.exits.borrow_mut().expect();
        }
        self.changed.set(now());
        let failure = match (&found.instance, failure) {
            (Instance::Primary { data, .. }, Some(_))
                if order.op == Op::Promote && data.position.epoch != order.epoch =>
            {
                Some(Failure::WrongTimeline)
            }
            (_, failure) => failure,
        };
        OperationResult { failure, found }
    }

    async fn report(&self) -> Observation {
        tokio::select! {
            biased;
            () = self.guard.exit() => self.changed.set(now()),
            () = BootClock.sleep_until(now() + self.pause()) => {}
        }
        let was_paused = self.board.lock().details.paused;
        let found = self.look().await;
        if !was_paused {
            self.keep_up().await;
        }
        if self.pause() > AGAIN {
            let postgres = self.postgres.clone();
            let leads = matches!(found.instance, Instance::Primary { .. }) && !self.is_paused();
            tokio::spawn(async move {
                let by = instant(now() + LOOK);
                if leads {
                    postgres.restore_login(by).await;
                }
                postgres.review_sessions(by).await;
            });
        }
        self.watch_restore(&found.instance).await;
        self.keep_following().await;
        self.keep_slots(matches!(found.instance, Instance::Primary { .. }));
        found
    }

    async fn arm(&self, epoch: Epoch, until: Time) -> Guard {
        self.guard.arm(epoch, until).await
    }

    fn busy_guard(&self) -> Option<Guard> {
        self.guard.state_if_busy()
    }

    async fn guard(&self) -> Guard {
        self.guard.news().await
    }
}

/// Says on the board what is being done, for as long as it is.
struct Doing<'a>(&'a StatusHandle);

impl<'a> Doing<'a> {
    fn begin(board: &'a StatusHandle, activity: Option<&'static str>) -> Doing<'a> {
        board.lock().activity = activity;
        Doing(board)
    }
}

impl Drop for Doing<'_> {
    fn drop(&mut self) {
        self.0.lock().activity = None;
    }
}

/// Patroni's word for what an order does, if it has one.
fn activity(op: &Op) -> Option<&'static str> {
    match op {
        Op::Initdb => Some("initializing new cluster"),
        Op::Clone(_) => Some("creating replica"),
        Op::Rewind(_) => Some("running pg_rewind"),
        Op::StartStandby | Op::StartInPlace => Some("starting"),
        Op::Stop | Op::Kill => Some("stopping"),
        Op::Look
        | Op::SetAside
        | Op::Follow(_)
        | Op::CloseSources
        | Op::Promote
        | Op::Settle
        | Op::Require(_)
        | Op::Checkpoint => None,
    }
}

/// What PostgreSQL is told about it.
fn asked(acks: &quorum::SyncStandbys) -> Acks {
    Acks { members: acks.members.iter().map(ToString::to_string).collect(), needed: acks.needed }
}

/// What describes a copy could not be made durable.
fn unsaved(why: std::io::Error) -> Failure {
    Failure::Other(format!("save: {why}").into())
}

fn failure(error: Error) -> Failure {
    match error {
        Error::TimedOut(_) => Failure::TimedOut,
        Error::Unrewindable(why) => {
            tracing::warn!(why, "this copy can't be rewound");
            Failure::Hopeless
        }
        other => Failure::Other(other.to_string().into()),
    }
}
