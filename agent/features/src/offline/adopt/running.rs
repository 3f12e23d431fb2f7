//! `primacy adopt --running`: takes over a member of a paused Patroni cluster while PostgreSQL keeps running.

use super::members;
use super::report::Report;
use super::source::{Adoption, Source};
use crate::command::access::store_client;
use crate::command::failure::Failure;
use crate::offline::former;
use anyhow::Context as _;
use primacy_core::instance::PersistentState;
use primacy_core::policy::adopt::running::{self, Manager, Role, Server};
use primacy_core::policy::adopt::{self, Refusal};
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{Member, Record};
use primacy_core::{DataDirId, Name};
use primacy_instance::adoption::{self, Candidate, step_deadline};
use primacy_instance::{archive, preflight, state_file};
use primacy_member::settings::{STORE, Settings};
use primacy_os::random;
use primacy_postgres::adoption::{RunningServer, parse_standby_names};
use primacy_store::adoption::{Registration, register};

/// How often the transaction is attempted. Patroni's keys expire at about this time, which fails its comparison.
const ATTEMPTS: usize = 4;

/// The extent of the checks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Checks {
    All,
    /// Without the comparison of the configurations, which starts many processes.
    Cluster,
}

/// The result of the checks.
struct Plan {
    source: Source,
    local: Candidate,
    server: RunningServer,
    state: PersistentState,
    /// The records that take over the cluster, if this is the primary and they are not written yet.
    records: Vec<Record>,
    report: Report,
}

pub async fn run(args: &Adoption<'_>) -> Result<(), Failure> {
    let settings = args.settings.clone();
    let me = &settings.name;
    preflight::check_data_version(&settings).await?;
    let checked = plan(args, Checks::All).await?;
    args.operator
        .contact(&settings, former::members(&settings, &checked.source.snapshot, &checked.source.keys))
        .await;
    if args.dry_run {
        super::dns::advise(args);
        return checked.report.print(args.operator, me);
    }
    checked.report.require_clear()?;
    let _lock = adoption::lock(&settings)?;
    checked.report.announce_changes(args.operator);
    prepare(args, &checked)
        .await
        .context("could not take over PostgreSQL; it is safe to repeat the command")?;
    for _ in 0..ATTEMPTS {
        // The decision is made again, because the preparation has taken time.
        let plan = plan(args, Checks::Cluster).await?;
        if let Some(blocker) = plan.report.blockers.iter().chain(&plan.report.steps).next() {
            return Err(Failure::not_done(format!(
                "the cluster changed during the adoption, which must be repeated: {blocker}"
            )));
        }
        if write(&plan).await? {
            return args.operator.print(&match (
                plan.local.standby,
                adopt::cluster_exists(&plan.source.snapshot.view),
            ) {
                (true, false) => {
                    format!("prepared {me}; run the same command on the other standbys, then on the primary")
                }
                (true, true) => format!("adopted {me}; start its agent"),
                (false, _) => format!(
                    "took over the cluster with {me} as leader; start all agents, then run `primacy resume`"
                ),
            });
        }
    }
    Err(Failure::not_done(
        "the cluster's keys keep changing; stop Patroni on all members and repeat the command",
    ))
}

async fn plan(args: &Adoption<'_>, checks: Checks) -> Result<Plan, Failure> {
    let mut report = Report::default();
    let source = Source::read(args, &mut report).await?;
    let local = Candidate::examine(&source.settings).await?;
    let Some(server) = local.server.clone() else {
        return Err(Failure::not_done(
            "PostgreSQL is not running on this member; start it, or omit --running",
        ));
    };
    let view = &source.snapshot.view;
    let data = &local.data;
    match adopt::check(view, &local.saved, data) {
        // The policy reports another system.
        Ok(()) | Err(Refusal::OtherSystem(_)) => {}
        Err(refusal) => report.blockers.push(source.explain(refusal, &local)),
    }
    if source.dynamic.is_none() {
        let prefix = &source.settings.prefix;
        report.blockers.push(format!(
            "there is no Patroni cluster below {prefix}; check scope and namespace, and name the section for {STORE} as \
             under Patroni"
        ));
    }
    report.blockers.extend(local.postgres.takeover_obstacles(&server));
    if checks == Checks::All {
        source.compare(args, &local, Some(&server), &mut report).await;
    }
    for (used, own) in local.postgres.external_files(&server) {
        let used = used.display();
        let own = own.display();
        report.files.push(format!(
            "{used} will refer to {own}; the original is kept with the suffix .before-primacy"
        ));
    }
    let patroni = running::Cluster {
        paused: source.is_paused(),
        leader: source.keys.text("leader").map(Name::from),
        system: source.system(),
        timeline: adopt::highest_timeline(data, source.keys.ended_timelines()),
        peers: members::peers(&source, &server, &args.exclude).await,
    };
    let managed =
        server.has_patroni || members::manager_at(&source.settings.rest.connect).await == Manager::Running;
    let role = role(&source, &server, &patroni, &report);
    let me = Server { name: source.settings.name.clone(), data: data.clone(), role, managed };
    let state = running::adopted_state(&local.saved, data, DataDirId(random::nonzero_u64()?));
    let records = running::records(view, &patroni, &me, &state).unwrap_or_else(|blockers| {
        for blocker in blockers {
            let list = if blocker.is_pending_step() { &mut report.steps } else { &mut report.blockers };
            list.push(blocker.to_string());
        }
        Vec::new()
    });
    Ok(Plan { source, local, server, state, records, report })
}

fn role(source: &Source, server: &RunningServer, patroni: &running::Cluster, report: &Report) -> Role {
    if server.in_recovery {
        let leader = source.keys.text("leader").and_then(|name| source.keys.members().get(name)?.upstream());
        let upstream = server.upstream();
        return Role::Standby { streaming: upstream.is_some() && (leader.is_none() || leader == upstream) };
    }
    // PostgreSQL ignores the case of standby names.
    let member = |name: &String| {
        let known = patroni.peers.keys().find(|known| known.as_str().eq_ignore_ascii_case(name));
        known.cloned().unwrap_or_else(|| Name::from(name.as_str()))
    };
    let overridden = report.parameters.iter().any(|change| change.name == "synchronous_standby_names");
    let kept = kept_sync_standbys(&source.settings, server).filter(|_| !overridden);
    let sync_standbys = kept
        .map(|kept| SyncStandbys { members: kept.members.iter().map(member).collect(), needed: kept.needed });
    Role::Primary { sync_standbys, checkpointed: server.is_checkpointed() }
}

/// The synchronous standbys that the agent takes over. In asynchronous mode the setting is the user's own.
fn kept_sync_standbys(settings: &Settings, server: &RunningServer) -> Option<primacy_postgres::SyncStandbys> {
    parse_standby_names(if settings.core.acks > 0 { &server.standby_names } else { "" })
}

/// Reconfigures the server, and marks its data directory as Primacy's.
async fn prepare(args: &Adoption<'_>, plan: &Plan) -> anyhow::Result<()> {
    let Plan { source, local, server, state, .. } = plan;
    local.begin()?;
    super::access::save_replaced(args.operator, &source.settings.postgres, &server.hba_file)?;
    let sync_standbys = kept_sync_standbys(&source.settings, server).unwrap_or_default();
    local.postgres.take_over(server, &sync_standbys, step_deadline()).await?;
    if !local.standby {
        archive::record_adoption(&local.postgres, &local.data, state).await?;
    }
    Ok(state_file::store(&local.data_dir(), state).await?)
}

/// Registers a standby, or takes over the cluster. Returns false if the store has changed since the plan was made.
async fn write(plan: &Plan) -> Result<bool, Failure> {
    let Source { settings, snapshot, keys, dynamic } = &plan.source;
    let client = store_client(settings)?;
    let written = if adopt::cluster_exists(&snapshot.view) {
        Ok(true)
    } else if plan.local.standby {
        let priority = settings.core.priority;
        let sync_priority = settings.core.sync_priority;
        let member = Member {
            name: settings.name.clone(),
            copy: plan.state.copy,
            priority,
            sync_priority,
            fitness: Default::default(),
        };
        let standby = running::Registration { member, lineage: plan.state.lineage.clone() };
        register(&client, snapshot, &Registration { standby, api_url: settings.rest.url("/patroni") }).await
    } else {
        let members = former::members(settings, snapshot, keys);
        keys.take_over(&client, snapshot, &plan.records, dynamic.as_ref(), &members).await
    };
    written.map_err(Failure::write_failed)
}
