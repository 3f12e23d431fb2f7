//! Applies the [topology policy](primacy_core::policy::topology) to the member keys: a standby's choice of its upstream, and
//! the leader's followers.

use crate::context::Context;
use primacy_core::instance::Instance;
use primacy_core::policy::topology::{Commits, Fallback, Problem, Report, Topology, Upstream};
use primacy_core::{Epoch, Lsn, Name};
use primacy_member::host::clock::now;
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::settings::{Settings, tags};
use primacy_member::status::Writer;
use primacy_member::status::upstream::UpstreamStatus;
use std::cell::RefCell;
use std::collections::BTreeMap;

const NEEDED_BY_LEADER: &str = "tags.replicatefrom: too few standbys stream from the leader for synchronous_mode_strict, so this one does";

const NO_ARCHIVE: &str =
    "tags.nostream needs a restore_command; set postgresql.recovery_conf.restore_command, or remove the tag";

/// Chooses this standby's upstream, and publishes the choice.
pub(super) struct Router {
    ctx: Context,
    topic: Writer<UpstreamStatus>,
    fallback: RefCell<Fallback>,
    errors: LogRateLimiter,
}

impl Router {
    pub(super) fn new(ctx: Context) -> Router {
        Router {
            topic: ctx.status.upstream.writer(),
            ctx,
            fallback: RefCell::default(),
            errors: LogRateLimiter::default(),
        }
    }

    /// The upstream that PostgreSQL is configured for.
    pub(super) fn upstream(&self) -> Upstream {
        self.topic.get().upstream.clone()
    }

    /// Records that PostgreSQL is now configured for `upstream`.
    pub(super) fn connected(&self, leader: &Name, upstream: Upstream) {
        if self.topic.update(|it| std::mem::replace(&mut it.upstream, upstream.clone())) == upstream {
            return;
        }
        match upstream {
            Upstream::Member(name) => {
                tracing::info!("streaming from the standby {name} (tags.replicatefrom)")
            }
            Upstream::Archive => tracing::info!("restoring WAL only from the archive (tags.nostream)"),
            _ => tracing::info!("streaming directly from the leader {leader}"),
        }
    }

    /// Records that PostgreSQL has no source of WAL.
    pub(super) fn reset(&self) {
        self.topic.set(UpstreamStatus { upstream: Upstream::Leader, error: None });
    }

    /// The upstream for following `leader` in `epoch`. `instance` is the last probe, if it follows that epoch already.
    pub(super) fn choose(&self, leader: &Name, epoch: Epoch, instance: Option<&Instance>) -> Upstream {
        let settings = self.ctx.settings();
        let topology = self.topology(leader, epoch, instance);
        let avoided = self.fallback.borrow().avoided(now()).cloned();
        let route = self.ctx.with_node(|node| topology.route(&settings.name, node.view(), avoided.as_ref()));
        let route = route.unwrap_or_default();
        let problem = topology.problem(&settings.name).filter(|_| route == Upstream::Leader);
        // A member that does not follow needs no action here, and is normal for a moment after each failover.
        let is_mistake = !matches!(problem, Some(Problem::NotFollowing(_)));
        let failed =
            avoided.filter(|name| topology.configured(&settings.name) == Upstream::Member(name.clone()));
        let error = if has_nostream(&settings) && settings.postgres.restore_command.is_none() {
            Some(NO_ARCHIVE.to_owned())
        } else {
            problem.map(|problem| problem.to_string())
        };
        match &error {
            Some(error) if is_mistake && self.errors.is_due(now(), error).is_some() => {
                tracing::error!("{error}; the tag has no effect meanwhile");
            }
            Some(_) => {}
            None => self.errors.reset(),
        }
        let failed = failed
            .map(|name| format!("tags.replicatefrom: could not stream from {name}; see the agent's log"));
        let is_needed = matches!(topology.configured(&settings.name), Upstream::Member(_))
            && self.ctx.with_node(|node| topology.is_needed_by_leader(&settings.name, node.view()))
                == Some(true);
        self.topic
            .update(|it| it.error = error.or(failed).or(is_needed.then(|| NEEDED_BY_LEADER.to_owned())));
        route
    }

    /// Handles a stall of streaming from another standby. Returns whether the leader will replace that standby.
    pub(super) fn give_up(&self, leader: &Name, epoch: Epoch, instance: &Instance) -> bool {
        let Upstream::Member(member) = self.upstream() else { return false };
        if self
            .topology(leader, epoch, Some(instance))
            .is_ahead_of_archive(&self.ctx.settings().name, &member)
        {
            return false;
        }
        let period = self.fallback.borrow_mut().failed(&member, now());
        tracing::warn!(
            postgres_error = self.ctx.postgres.last_failure(),
            "no WAL received from {member}; streaming from the leader {leader} and trying {member} again in {period}"
        );
        true
    }

    /// The members' reports, with this member's current state in place of its published one.
    fn topology(&self, leader: &Name, epoch: Epoch, instance: Option<&Instance>) -> Topology {
        let settings = self.ctx.settings();
        let mut own = Report {
            replicate_from: settings.tags.get("replicatefrom").and_then(tags::member_name),
            no_stream: has_nostream(&settings) && settings.postgres.restore_command.is_some(),
            ..Report::default()
        };
        if let Some(Instance::Standby { data, streaming, .. }) = instance {
            own.upstream = self.upstream();
            own.receiving = *streaming;
            own.end = data.position.lsn;
            own.epoch = Some(epoch);
        }
        let mut reports = self.ctx.directory.get().reports();
        reports.insert(settings.name.clone(), own);
        let sites = self.ctx.with_node(|node| node.cluster().sites.clone()).flatten();
        let topology = Topology::new(leader.clone(), epoch, reports).with_sites(sites.as_deref());
        match self.ctx.with_node(|node| Commits::new(&settings.core, node.view(), false)) {
            Some(commits) => topology.with_commits(commits),
            None => topology,
        }
    }
}

fn has_nostream(settings: &Settings) -> bool {
    settings.tags.get("nostream").is_some_and(tags::is_true)
}

/// The followers to report to the core, given the standbys that are `connected` to this primary. `commits_wait` means that
/// it has synchronous standbys.
pub(crate) fn followers(
    ctx: &Context,
    connected: BTreeMap<Name, Lsn>,
    commits_wait: bool,
) -> BTreeMap<Name, Lsn> {
    let Some(epoch) = ctx.with_node(|node| node.view().epoch()) else { return connected };
    let settings = ctx.settings();
    let topology = ctx.directory.get().topology(&settings.name, epoch);
    let parameters = [&settings.postgres.primary.parameters, &settings.postgres.parameters];
    let level = parameters.into_iter().find_map(|parameters| parameters.get("synchronous_commit"));
    ctx.with_node(|node| {
        let mut commits = Commits::new(&settings.core, node.view(), commits_wait);
        commits.remote_apply = level.is_some_and(|level| level.eq_ignore_ascii_case("remote_apply"));
        topology.with_sites(node.cluster().sites.as_deref()).followers(connected, node.view(), commits)
    })
    .unwrap_or_default()
}
