//! Checks before a re-clone that the old and the new data directory fit together, and waits for the operator if they do
//! not. [`reclone_space::plan`] decides.

use super::state_file;
use crate::adapter;
use crate::context::Context;
use primacy_core::instance::{Failure, Operation};
use primacy_core::policy::reclone_space::{self, Consent, OldCopy, Plan, Volume};
use primacy_core::store::View;
use primacy_core::{Epoch, Lsn, Node, Position, Span, rejoin};
use primacy_member::host::clock::{deadline, now, sleep};
use primacy_member::host::directories;
use primacy_member::settings::Method;
use primacy_member::settings::live::LiveSettings;
use primacy_member::status::{CloneOptions, StatusHandle};
use primacy_os::spawn_blocking;
use primacy_postgres::{Bytes, QuarantinedDir, SpaceSurvey, Upstream, VolumeSpace};
use primacy_store::records::directory::Directory;
use std::path::PathBuf;

/// The time limit of a measurement. It must fit into a REST request, and into the operation that quarantines the data.
const MEASURE_TIMEOUT: Span = Span::secs(15);

/// How long one operation waits for space before it fails. The core retries it, with a new measurement.
const WAIT: Span = Span::secs(30);

const POLL_INTERVAL: Span = Span::millis(500);

/// The measured space, with all other inputs of the policy except the consent.
#[derive(Clone)]
pub struct Assessment {
    survey: SpaceSurvey,
    /// For each copy, whether the leader has all of its transactions.
    redundant: Vec<bool>,
    aside_dir: Option<PathBuf>,
    /// The free bytes in `aside_dir`.
    elsewhere: Option<u64>,
}

/// The steps that make room for a clone.
#[derive(Default)]
pub struct Room {
    /// The directories to move to `primacy.aside.dir` first.
    pub evacuate: Vec<QuarantinedDir>,
    /// The volumes on which the clone will need the space of directories that may be deleted.
    pub short: Vec<VolumeSpace>,
    /// Those directories, in the order of their deletion.
    pub delete: Vec<QuarantinedDir>,
}

impl Assessment {
    /// Measures the space for a clone of `source`. `None` if that fails, which must not prevent the clone.
    async fn measure(ctx: &Context, source: &Upstream) -> Option<Assessment> {
        let survey = ctx.postgres.survey_space(source, deadline(MEASURE_TIMEOUT)).await;
        let survey = survey
            .inspect_err(
                |error| tracing::warn!(%error, "could not check whether the clone fits; trying anyway"),
            )
            .ok()?;
        let (view, in_place) = ctx.with_node(|node| (node.view().clone(), is_data_redundant(node)))?;
        let aside_dir = ctx.settings().postgres.aside_dir.clone();
        let assessed = spawn_blocking(move || {
            let dirs = survey.copies.iter().map(|copy| copy.quarantined.as_ref());
            let redundant = dirs.map(|dir| dir.map_or(in_place, |dir| is_redundant(&view, dir))).collect();
            let elsewhere = aside_dir.as_ref().and_then(|dir| survey.spare_bytes(dir));
            Assessment { survey, redundant, aside_dir, elsewhere }
        });
        assessed.await.ok()
    }

    fn volumes(&self) -> Vec<Volume> {
        self.survey.volumes.iter().map(|it| Volume { free: it.free, needed: it.needed }).collect()
    }

    fn plan(&self, consent: Consent) -> Plan {
        let copies = self.survey.copies.iter().zip(&self.redundant);
        let copies = copies.map(|(it, is)| OldCopy { bytes: &it.bytes, total: it.total, is_redundant: *is });
        reclone_space::plan(&self.volumes(), &copies.collect::<Vec<_>>(), self.elsewhere, consent)
    }

    fn room(&self, evacuate: &[usize], delete: &[usize]) -> Room {
        let dirs = |indexes: &[usize]| {
            indexes.iter().filter_map(|index| self.survey.copies[*index].quarantined.clone()).collect()
        };
        let volumes = self.survey.volumes.iter().zip(self.volumes());
        let short = volumes.filter(|(_, volume)| volume.shortage() > 0).map(|(space, _)| space.clone());
        Room { evacuate: dirs(evacuate), short: short.collect(), delete: dirs(delete) }
    }

    /// Describes the shortage on a volume and the operator's choices.
    fn describe(&self, volume: usize, member: &str) -> String {
        let space = &self.survey.volumes[volume];
        let missing = Bytes(self.volumes()[volume].shortage());
        let copies = self.survey.copies.iter().zip(&self.redundant).filter(|(it, _)| it.bytes[volume] > 0);
        let copies = copies.map(|(copy, is_redundant)| {
            let name = copy
                .quarantined
                .as_ref()
                .map_or("the present data".into(), |it| it.path.display().to_string());
            let content = if *is_redundant {
                "all also on the leader"
            } else {
                "may have transactions that the leader lacks"
            };
            format!("{name} ({}, {content})", Bytes(copy.bytes[volume]))
        });
        let evacuate = match (&self.aside_dir, self.elsewhere) {
            (None, _) => "set primacy.aside.dir to a directory on another volume and reload".to_owned(),
            (Some(dir), None) => format!("create primacy.aside.dir ({})", dir.display()),
            (Some(dir), Some(free)) => {
                format!("make room in primacy.aside.dir ({}, {} free)", dir.display(), Bytes(free))
            }
        };
        let is_enough = |consent| !matches!(self.plan(consent), Plan::Wait { .. });
        let alternatives = if is_enough(Consent::Always) {
            let flag = if is_enough(Consent::Redundant) { "" } else { " --accept-loss" };
            format!(
                "; or {evacuate}, to move the old data there; or delete it with `primacy reinit --delete-old-data{flag} \
                 {member}` (see also primacy.aside.delete_for_space)"
            )
        } else {
            "; removing the old data would not be enough".to_owned()
        };
        format!(
            "not enough disk space for a re-clone: the volume of {} has {} free, and the clone needs about {} beside {}. \
             Nothing was deleted. Free {missing} there{alternatives}",
            space.path.display(),
            Bytes(space.free),
            Bytes(space.needed),
            copies.collect::<Vec<_>>().join(" and "),
        )
    }
}

/// The deletions that the configuration or the request for this re-clone allows.
pub fn consent(ctx: &Context) -> Consent {
    ctx.settings().postgres.delete_for_space.max(ctx.clone_request.options().delete_for_space)
}

/// Returns how to make room for a clone of `source`.
///
/// # Errors
/// If the operator must choose. That is published, and the call returns once something has changed or after [`WAIT`].
pub(crate) async fn require_room(
    ctx: &Context,
    source: &Upstream,
    operation: &Operation,
) -> Result<Room, Failure> {
    let assessed = Assessment::measure(ctx, source).await;
    let allowed = consent(ctx);
    let (assessed, volume) = match assessed.map(|it| (it.plan(allowed), it)) {
        Some((Plan::Wait { volume }, assessed)) => (assessed, volume),
        other => {
            ctx.clone_request.wait_for_space(None);
            return Ok(match other {
                Some((Plan::Clone { evacuate, delete }, assessed)) => assessed.room(&evacuate, &delete),
                _ => Room::default(),
            });
        }
    };
    let reason = assessed.describe(volume, ctx.settings().name.as_str());
    if !ctx.clone_request.wait_for_space(Some(reason.clone())) {
        tracing::error!("{reason}");
    }
    let space = &assessed.survey.volumes[volume];
    let until = now() + WAIT;
    let enough = space.free.saturating_add(assessed.volumes()[volume].shortage());
    let has_leader = |node: &Node| node.is_leader_current(now()) && node.view().epoch() == operation.epoch;
    loop {
        sleep(POLL_INTERVAL).await;
        let space = space.clone();
        let has_changed = spawn_blocking(move || space.free_now() >= Some(enough)).await.unwrap_or(true)
            || consent(ctx) != allowed
            || ctx.settings().postgres.aside_dir != assessed.aside_dir
            || ctx.with_node(has_leader) != Some(true);
        if has_changed {
            return Err(Failure::Other("there was not enough disk space; checking again".into()));
        } else if now() >= until {
            return Err(Failure::Other(reason.into()));
        }
    }
}

/// The PostgreSQL address of the leader, unless that is this member.
pub fn leader(ctx: &Context) -> Option<Upstream> {
    let holder = ctx.with_node(|node| Some(node.view().lease.as_ref()?.holder.clone()))??;
    ctx.upstream(&holder).ok().filter(|_| holder != ctx.settings().name)
}

/// Why a requested re-clone cannot start.
pub struct Shortage {
    /// The description for the operator.
    pub reason: String,
    /// Deleting data that the leader may lack would make room.
    pub is_solved_by_loss: bool,
}

/// Checks a requested re-clone before the standby is stopped for it. `None` if it fits, or if that is unknown.
pub async fn check_request(
    live: &LiveSettings,
    status: &StatusHandle,
    directory: &Directory,
    options: CloneOptions,
) -> Option<Shortage> {
    let settings = live.get();
    let data_dir = directories::resolve(&settings.postgres.data_dir).ok()?;
    let run_dir = settings.postgres.run_dir();
    let postgres = adapter::create(&settings, run_dir.clone()).ok()?;
    let live = live.clone();
    let status = status.clone();
    let directory = directory.clone();
    // This context only assesses the request, and owns no topic.
    let clone_request = Default::default();
    let ctx = Context { live, data_dir, run_dir, status, directory, postgres, clone_request };
    ctx.clone_request.accept(options);
    if will_be_reused(&ctx) {
        return None;
    }
    let assessed = Assessment::measure(&ctx, &leader(&ctx)?).await?;
    let Plan::Wait { volume } = assessed.plan(consent(&ctx)) else { return None };
    let is_solved_by_loss = !matches!(assessed.plan(Consent::Always), Plan::Wait { .. });
    Some(Shortage { reason: assessed.describe(volume, settings.name.as_str()), is_solved_by_loss })
}

/// Whether the first replica method will overwrite the present data directory, and so needs no space beside it.
pub(crate) fn will_be_reused(ctx: &Context) -> bool {
    let keeps_data = ctx.settings().methods.replica.first().is_some_and(Method::keeps_data);
    keeps_data && !ctx.clone_request.options().from_leader && ctx.with_node(is_data_redundant) == Some(true)
}

fn is_data_redundant(node: &Node) -> bool {
    let data = node.instance().data();
    data.is_some_and(|data| rejoin::is_redundant(node.view(), node.persistent_state(), data.position))
}

/// Whether the set-aside directory holds no recoverable transaction that the leader lacks.
pub fn is_redundant(view: &View, dir: &QuarantinedDir) -> bool {
    let aside = &dir.manifest.aside;
    if dir.was_started() {
        return false;
    }
    if aside.partial {
        // Among incomplete directories, only one left by an interrupted rewind has a `lineage`. It can be
        // deleted, because the rewind had already reported its diverged transactions and was discarding them.
        // The others are of unknown origin.
        return !aside.lineage.is_empty();
    }
    let harmless =
        aside.loss.as_ref().filter(|it| it.transactions + it.prepared == 0 && it.missing.is_empty());
    let (Some(end), Ok(Some(saved))) =
        (harmless.map(|it| it.fork).or(aside.end), state_file::read(&dir.path))
    else {
        return false;
    };
    rejoin::is_redundant(view, &saved, Position { epoch: Epoch(end.timeline), lsn: Lsn(end.lsn) })
}
