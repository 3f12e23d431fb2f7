//! `primacy adopt` for a stopped server: its data directory starts a cluster, or joins the one in the store.

use super::report::Report;
use super::source::{Adoption, Source};
use super::{access, first};
use crate::command::access::store_client;
use crate::command::failure::Failure;
use crate::offline::former::LastLeader;
use crate::offline::operator::write_records;
use anyhow::Context as _;
use primacy_core::instance::PersistentState;
use primacy_core::policy::adopt::{self, FreshIds, Refusal};
use primacy_core::{DataDirId, Nonce, rebuild};
use primacy_instance::adoption::{Candidate, step_deadline};
use primacy_instance::offline::{self, OfflineInstance};
use primacy_instance::{archive, preflight, state_file};
use primacy_member::settings::{Settings, pause};
use primacy_os::random;
use primacy_postgres::adoption::Leftovers;
use primacy_store::peer::contact::Contacts;
use primacy_store::records::dynamic_config::{self, Change};
use std::path::Path;

pub async fn run(args: &Adoption<'_>) -> Result<(), Failure> {
    preflight::check_data_version(&args.settings).await?;
    let mut report = Report::default();
    let source = Source::read(args, &mut report).await?;
    let me = &source.settings.name;
    let view = &source.snapshot.view;
    let locked = if args.dry_run { None } else { Some(offline::inspect(source.settings.clone()).await?) };
    let local = Candidate::examine(&source.settings).await?;
    check(&source, &local, locked.as_ref().map_or(&local.saved, |instance| &instance.saved), &mut report);
    check_upgrade(&local, &mut report).await;
    let others = match adopt::cluster_exists(view) {
        true => args.operator.contact_all(&source.settings, &source.snapshot, Some(me.as_str())).await,
        false => first::check(&source, &local, args, &mut report).await,
    };
    let hba = source.compare(args, &local, None, &mut report).await;
    describe_files(&local, &hba, &source.settings, &mut report);
    let Some(instance) = locked else { return report.print(args.operator, me) };
    report.require_clear()?;
    report.announce_changes(args.operator);

    let data = &instance.data;
    let joins = adopt::cluster_exists(view);
    let fresh =
        FreshIds { data_dir: DataDirId(random::nonzero_u64()?), nonce: Nonce(random::nonzero_u64()?) };
    let state = adopt::adopted_state(view, &instance.saved, data, instance.standby, fresh);
    if !joins {
        args.operator.confirm_loss(
            args.accept_loss,
            &warning(&source, &local, &others),
            "Start the cluster from this data directory?",
        )?;
    } else if let Some(start) = adopt::loss_start(view, &state, data) {
        let warning = format!(
            "{me} has WAL from {start} to {} that the cluster lacks. Its transactions are discarded when {me} joins",
            data.position
        );
        args.operator.confirm_loss(args.accept_loss, &warning, "Discard them?")?;
    }
    prepare_files(args, &local, &hba, &source.settings)?;
    if !joins {
        return start_cluster(args, &source, &instance, &state).await;
    }
    save_state(&source.settings, &state).await?;
    args.operator.print(&format!("adopted the data directory of {me} into the cluster; start its agent"))
}

fn check(source: &Source, local: &Candidate, saved: &PersistentState, report: &mut Report) {
    let view = &source.snapshot.view;
    let postgres = &source.settings.postgres;
    let other_system =
        source.system().filter(|system| *system != local.data.system).map(Refusal::OtherSystem);
    let refusal = adopt::check(view, saved, &local.data).err().or(other_system);
    report.blockers.extend(refusal.map(|refusal| source.explain(refusal, local)));
    let has_base =
        ["postgresql.conf", "postgresql.base.conf"].iter().any(|name| postgres.data_dir.join(name).exists());
    if !has_base && postgres.own_conf().is_none() {
        report.blockers.push(format!(
            "there is no postgresql.conf in {}; set postgresql.config_dir to the directory that contains it",
            postgres.data_dir.display()
        ));
    }
    if local.server.is_some() {
        report.steps.push("PostgreSQL is running on this member; stop it".to_owned());
    }
}

/// `--accept-loss` does not override this check, because scripts pass it for every first member.
async fn check_upgrade(local: &Candidate, report: &mut Report) {
    let Some(logs) = report.check(local.postgres.incomplete_upgrade(step_deadline()).await).flatten() else {
        return;
    };
    report.blockers.push(format!(
        "pg_upgrade has not completed this data directory, so it lacks the old cluster's data; the logs are in {}. Keep the old \
         data directory, and rename its global/pg_control.old back to pg_control if that exists. If a later run has reported success, \
         delete those logs instead",
        logs.display()
    ));
}

/// Lists the changes that [`prepare_files`] makes.
fn describe_files(local: &Candidate, hba: &Path, settings: &Settings, report: &mut Report) {
    let own = local.data_dir().join("pg_hba.conf");
    if hba.canonicalize().ok() != own.canonicalize().ok() {
        report.files.push(format!(
            "{} is copied to {}, which is used from then on",
            hba.display(),
            own.display()
        ));
    }
    let Some(found) = report.check(local.postgres.leftovers()).flatten() else { return };
    let Leftovers { manager, parameters, slots, .. } = &found;
    let removed = parameters
        .iter()
        .map(|(file, name)| format!("{manager}'s {name} is removed from {}", file.display()));
    report.files.extend(removed);
    report.files.extend(slots.iter().map(|slot| format!("{manager}'s replication slot {slot} is dropped")));
    if found.disables_alter_system {
        report
            .files
            .push("postgresql.auto.conf becomes a regular file, which enables ALTER SYSTEM".to_owned());
    }
    let names = settings.postgres.parameters.get("synchronous_standby_names");
    if names.is_some_and(|names| names.contains("stolon_") || names.contains("pgautofailover_")) {
        report.blockers.push(format!(
            "postgresql.parameters.synchronous_standby_names names standbys of {manager}, for which commits would wait \
             forever; remove it, and set bootstrap.dcs.synchronous_mode instead"
        ));
    }
}

fn prepare_files(
    args: &Adoption<'_>,
    local: &Candidate,
    hba: &Path,
    settings: &Settings,
) -> anyhow::Result<()> {
    access::save_replaced(args.operator, &settings.postgres, hba)?;
    if hba.exists() {
        local.postgres.import_hba(hba)?;
    }
    Ok(local.postgres.leftovers()?.as_ref().map_or(Ok(()), Leftovers::remove)?)
}

/// Writes the records with which this data directory becomes the cluster's first primary.
async fn start_cluster(
    args: &Adoption<'_>,
    source: &Source,
    instance: &OfflineInstance,
    state: &PersistentState,
) -> Result<(), Failure> {
    let Source { settings, snapshot, keys, dynamic } = source;
    let me = &settings.name;
    let data = &instance.data;
    let used =
        archive::highest_used(&instance.postgres, adopt::highest_timeline(data, keys.ended_timelines()))
            .await;
    let records = rebuild::adopted(used, me, state, data, settings.core.ttl, Nonce(random::nonzero_u64()?));
    let records = records.ok_or_else(|| {
        Failure::not_done(
            "the timeline history of this data directory is incomplete; adopt another member first",
        )
    })?;
    save_state(settings, state).await?;
    if !instance.standby {
        archive::record_adoption(&instance.postgres, data, state).await?;
    }
    if keys.in_v2 {
        let client = store_client(settings)?;
        let resumed = dynamic.clone().map(pause::without);
        if !keys.import(&client, snapshot, resumed.as_ref()).await.map_err(Failure::write_failed)? {
            return Err(Failure::not_done("the cluster's keys changed meanwhile; stop all agents and retry"));
        }
    } else if dynamic.as_ref().is_some_and(|section| section.contains_key(pause::PAUSE)) {
        end_pause(args, settings).await;
    }
    write_records(settings, snapshot, &records).await?;
    LastLeader::forget(settings);
    args.operator.print(&format!(
        "created the cluster from the data directory of {me}; start its agent. Then adopt each other member that has a \
         copy of this database; a member without data, as after pg_upgrade, clones it when its agent starts"
    ))
}

/// The consequences and preconditions of starting the cluster from this data directory.
fn warning(source: &Source, local: &Candidate, others: &Contacts) -> String {
    let newer = match first::last_leader(source, local) {
        Some(last) if last.is_contained_in(&local.data) => String::new(),
        Some(last) => format!(
            " The WAL of {} has reached {}, and the transactions that are missing here will be lost.",
            last.holder(),
            last.end
        ),
        None if local.standby => " It was a standby, so the last primary may have more.".to_owned(),
        None => String::new(),
    };
    let names = match others.without_position().join(", ") {
        none if none.is_empty() => none,
        names => format!(" ({names})"),
    };
    let roles = match source.system() {
        Some(_) => "",
        None => ", and the roles in postgresql.authentication must exist with the configured passwords",
    };
    format!(
        "The WAL of {} ends at {}.{newer} Transactions that only other members{names} have will be lost, so adopt the last \
         primary first. PostgreSQL and its previous manager must be stopped on all members{roles}",
        source.settings.name, local.data.position
    )
}

async fn save_state(settings: &Settings, state: &PersistentState) -> anyhow::Result<()> {
    state_file::store(&settings.postgres.data_dir, state)
        .await
        .context("could not record the adoption in the data directory")
}

/// Turns off the maintenance mode in which Patroni was stopped. While it is on, agents do not start PostgreSQL.
async fn end_pause(args: &Adoption<'_>, settings: &Settings) {
    let Ok(client) = store_client(settings) else { return };
    if let Err(error) =
        dynamic_config::change(&client, Change::Patch(pause::disable()), async |_, _| Ok(())).await
    {
        args.operator.notify(&format!(
            "primacy: could not turn off Patroni's maintenance mode ({error}); PostgreSQL will not start until you run \
             `primacy resume`"
        ));
    }
}
