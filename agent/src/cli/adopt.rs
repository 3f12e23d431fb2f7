//! `primacy adopt`: imports a Patroni or standalone data directory. The decisions are in
//! [`primacy_core::policy::adopt`].

use super::adopt_access;
use super::args::AdoptArgs;
use super::cluster::{read_store, settings, source, store_client};
use super::failure::Failure;
use super::offline::{check_agent_stopped, is_listening, write_records};
use super::terminal::{confirm_loss, print};
use crate::config::{Address, Section, Settings, pause};
use crate::host::random;
use crate::instance::offline::{self, OfflineInstance};
use crate::instance::{archive, preflight, state_file, try_parameters};
use crate::store::check_v2_before_adoption;
use crate::store::directory::Contents;
use crate::store::dynamic_config::{self, Change};
use crate::store::snapshot::Snapshot;
use anyhow::Context as _;
use primacy_core::instance::PersistentState;
use primacy_core::policy::adopt::{self, FreshIds, Refusal};
use primacy_core::store::View;
use primacy_core::{DataDirId, Name, Nonce, rebuild};

pub async fn run(args: &AdoptArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    preflight::check_data_version(&settings).await?;
    let snapshot = read_store(&settings).await?;
    let dynamic = snapshot.contents.dynamic.borrow().as_ref().map(|stored| stored.section.clone());
    let settings = match &dynamic {
        Some(section) => source(&args.cluster).read(Some(section)).map_err(Failure::not_done)?.0,
        None => settings,
    };
    preflight::check_keys(&settings, false)?;
    try_parameters(&settings).await?;
    let instance = offline::inspect(settings.clone()).await?;
    let (view, me, data) = (&snapshot.view, &settings.name, &instance.data);
    adopt::check(view, &instance.saved, data).map_err(|refusal| explain(refusal, &instance, &settings))?;
    check_base_configuration(&settings)?;
    adopt_access::check(&settings.postgres, dynamic.is_some())?;
    let fresh =
        FreshIds { data_dir: DataDirId(random::nonzero_u64()?), nonce: Nonce(random::nonzero_u64()?) };
    let state = adopt::adopted_state(view, &instance.saved, data, instance.standby, fresh);
    if !adopt::cluster_exists(view) {
        check_v2_before_adoption(&settings, &data.system.to_string()).await.map_err(Failure::not_done)?;
        confirm_loss(
            args.accept_loss,
            &warning(me, &instance, view),
            "Start the cluster from this data directory?",
        )?;
        return start_cluster(&settings, &snapshot, &instance, &state, dynamic.as_ref()).await;
    }
    if let Some(start) = adopt::loss_start(view, &state, data) {
        let warning = format!(
            "{me} has WAL from {start} to {} that the cluster lacks. Its transactions are discarded when {me} joins",
            data.position
        );
        confirm_loss(args.accept_loss, &warning, "Discard them?")?;
    }
    save_state(&settings, &state).await?;
    print(&format!("adopted the data directory of {me} into the cluster; start its agent"))
}

/// Writes the records with which this data directory becomes the cluster's first primary.
async fn start_cluster(
    settings: &Settings,
    snapshot: &Snapshot,
    instance: &OfflineInstance,
    state: &PersistentState,
    dynamic: Option<&Section>,
) -> Result<(), Failure> {
    let (me, data) = (&settings.name, &instance.data);
    check_members_stopped(me, &snapshot.contents).await?;
    let ended = snapshot.contents.history.iter().filter_map(|entry| entry[0].as_u64());
    let used = archive::highest_used(&instance.postgres, adopt::highest_timeline(data, ended)).await;
    let records = rebuild::adopted(used, me, state, data, settings.core.ttl, Nonce(random::nonzero_u64()?))
        .ok_or_else(|| {
        Failure::not_done(
            "the timeline history of this data directory is incomplete; adopt another member first",
        )
    })?;
    save_state(settings, state).await?;
    archive::record_adoption(instance, state).await?;
    if dynamic.is_some_and(|section| section.contains_key(pause::PAUSE)) {
        end_pause(settings).await;
    }
    write_records(settings, snapshot, &records).await?;
    print(&format!(
        "created the cluster from the data directory of {me}; start its agent, then adopt the other members"
    ))
}

/// The consequences and preconditions of starting the cluster from this data directory.
fn warning(me: &Name, instance: &OfflineInstance, view: &View) -> String {
    let standby = if instance.standby { " It was a standby, so the last primary may have more." } else { "" };
    let roles = match view.initialize {
        Some(_) => "",
        None => ", and the roles in postgresql.authentication must exist with the configured passwords",
    };
    format!(
        "The WAL of {me} ends at {}.{standby} Transactions that only other members have will be lost, so adopt the last \
         primary first. Patroni and PostgreSQL must be stopped on all members{roles}",
        instance.data.position
    )
}

/// Fails if Patroni or PostgreSQL accepts connections at a member's last known address. An unreachable member counts as
/// stopped.
async fn check_members_stopped(me: &Name, contents: &Contents) -> Result<(), Failure> {
    if contents.last_seen.keys().all(|name| name == me.as_str()) {
        // Patroni's member keys expire soon after it stops.
        eprintln!(
            "primacy: etcd lists no other members, so it was not checked that their PostgreSQL is stopped"
        );
    }
    for (name, member) in &contents.last_seen {
        check_agent_stopped(name, member).await?;
        let Some((host, port)) = member.address().filter(|_| name != me.as_str()) else { continue };
        let address = Address { host, port };
        if is_listening(&address).await {
            return Err(Failure::not_done(format!(
                "PostgreSQL on {name} is running at {address}; stop it first"
            )));
        }
    }
    Ok(())
}

fn explain(refusal: Refusal, instance: &OfflineInstance, settings: &Settings) -> Failure {
    Failure::not_done(match refusal {
        Refusal::OtherSystem(cluster) => format!(
            "the data directory has system identifier {}, but the cluster in etcd has {cluster}; correct scope or \
             postgresql.data_dir",
            instance.data.system
        ),
        Refusal::PromotedManually => format!(
            "this data directory belonged to a Primacy cluster and has since been promoted without Primacy. If you moved \
             the cluster to another manager on purpose, delete {} on all members and the keys below {}primacy/ (etcdctl \
             del --prefix), then adopt the members again",
            settings.postgres.data_dir.join(state_file::FILE_NAME).display(),
            settings.prefix
        ),
        Refusal::AlreadyManaged => {
            "this data directory already belongs to a Primacy cluster; start its agent".to_owned()
        }
    })
}

/// Checks that the original `postgresql.conf` can be found, because the agent's configuration includes it.
fn check_base_configuration(settings: &Settings) -> Result<(), Failure> {
    let dir = &settings.postgres.data_dir;
    let in_data_dir = ["postgresql.conf", "postgresql.base.conf"].iter().any(|name| dir.join(name).exists());
    if !in_data_dir && settings.postgres.own_conf().is_none() {
        return Err(Failure::not_done(format!(
            "there is no postgresql.conf in {}; set postgresql.config_dir to the directory that contains it",
            dir.display()
        )));
    }
    Ok(())
}

async fn save_state(settings: &Settings, state: &PersistentState) -> anyhow::Result<()> {
    state_file::store(&settings.postgres.data_dir, state)
        .await
        .context("could not record the adoption in the data directory")
}

/// Turns off the maintenance mode in which Patroni was stopped. While it is on, agents do not start PostgreSQL.
async fn end_pause(settings: &Settings) {
    let Ok(client) = store_client(settings) else { return };
    if let Err(error) =
        dynamic_config::change(&client, Change::Patch(pause::disable()), async |_, _| Ok(())).await
    {
        eprintln!(
            "primacy: could not turn off Patroni's maintenance mode ({error}); PostgreSQL will not start until you run \
             `primacy resume`"
        );
    }
}
