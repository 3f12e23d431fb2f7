//! `primacy backup bootstrap`: a command for `bootstrap.method` that restores managed backups.
//!
//! It is for members whose files are written before anybody has read the repository, such as pods. The agent replays the WAL afterwards.

use super::from_backup::{self, Recovery};
use crate::backup::Progress;
use crate::backup::catalog::Origin;
use crate::backup::fallback::Files;
use crate::backup::pgbackrest::PgBackRest;
use crate::backup::secrets::Secrets;
use crate::backup::target::Target;
use anyhow::{Context as _, anyhow, bail, ensure};
use primacy_member::host::directories;
use primacy_member::host::machine::or_value;
use primacy_member::settings::backup::strict_restore_command;
use primacy_member::settings::{Section, Settings, Source, patch};
use primacy_os::text_files;
use primacy_postgres::quoted;
use primacy_store::StoreClient;
use primacy_store::records::dynamic_config::{self, Change};
use serde_json::json;

/// What to restore.
pub struct Request {
    pub stanza: String,
    /// `None` means the end of the archive, unless another stanza has newer backups of the same database.
    pub target: Option<Target>,
    pub timeline: Option<u32>,
}

/// Restores a backup into the empty data directory of the member that `source` describes, from the repository of its managed backups.
///
/// # Errors
/// If the backups are unsuitable, or the new cluster would write to a stanza that exists.
pub async fn run(source: &Source, request: Request, progress: Progress<'_>) -> anyhow::Result<()> {
    run_with_backup(source, request, None, progress).await
}

/// Like [`run`]. With a `label`, only that backup is restored.
///
/// # Errors
/// As [`run`].
pub async fn run_with_backup(
    source: &Source,
    request: Request,
    label: Option<String>,
    progress: Progress<'_>,
) -> anyhow::Result<()> {
    let (settings, _) = source.read(None).map_err(|error| anyhow!(error))?;
    let data_dir = directories::resolve(&settings.postgres.data_dir)?;
    ensure!(
        !data_dir.join("PG_VERSION").exists(),
        "{} has a database, and is left unchanged; this command is for bootstrap.method",
        data_dir.display()
    );
    let store = StoreClient::for_command(&settings)?;
    let stored = primacy_store::records::snapshot::Snapshot::read(&store).await?.view.initialize;
    ensure!(
        stored.is_none_or(|it| it.system.is_none()),
        "the cluster exists, and is left unchanged; this command is for bootstrap.method"
    );
    let own = settings
        .backup
        .clone()
        .context("set bootstrap.dcs.primacy.backup to the repository of the backups")?;
    // The agent's own file follows the dynamic configuration, which may be that of a failed attempt.
    let config = settings.postgres.run_dir().join("pgbackrest.bootstrap.conf");
    let mut tool = PgBackRest::configure(
        &config,
        own.clone(),
        &Secrets::load(&settings, &settings.backup_secrets, &own)?,
        None,
    )?;
    ensure!(
        tool.stanzas().await?.iter().all(|stanza| stanza.name != own.stanza),
        "the new cluster would write to the stanza {}, which exists. If that has the newest data, name it with --stanza{}, and remove any \
         earlier target. In any case, set primacy.backup.stanza{} to a new name",
        own.stanza,
        or_value("recovery.stanza"),
        or_value("backup.stanza")
    );
    tool.backup.stanza.clone_from(&request.stanza);
    let section = Section::from_iter([("stanza".to_owned(), json!(request.stanza))]);
    let wanted = from_backup::Source::new(section, Secrets::default(), request.target, request.timeline)
        .with_backup(label);
    let Recovery { stanza, version, plan, origin } = wanted.plan(&tool, &settings.scope).await?;
    settings.postgres.find_programs(version, None).map_err(|why| {
        anyhow!(
            "the backup is of PostgreSQL {version}, but {why}; install that version{}",
            or_value("change image.tag")
        )
    })?;
    if let Some(Origin { superuser, .. }) =
        origin.as_ref().filter(|it| it.superuser != settings.postgres.superuser.username)
    {
        bail!(
            "the superuser of the backup is {superuser}; set postgresql.authentication.superuser.username to that"
        );
    }
    let files = Files {
        labels: &plan.labels,
        timeline: plan.followed_timeline(),
        data_dir: &data_dir,
        copy_dir: None,
    };
    tool.restore_files(&files, progress).await?;
    let mut parameters = plan.parameters;
    parameters.insert("restore_command", strict_restore_command(&config, &stanza.name, &data_dir));
    let path = data_dir.join("postgresql.auto.conf");
    let lines: String =
        parameters.iter().map(|(name, value)| format!("{name} = {}\n", quoted(value))).collect();
    text_files::replace(&path, &(text_files::read(&path)? + &lines), text_files::PRIVATE)?;
    restore_dynamic(
        source,
        &settings,
        &store,
        origin.map_or_else(|| settings.dynamic.clone(), |it| it.dynamic),
    )
    .await
}

/// Stores the backup's dynamic configuration with this cluster's backup settings, so that it takes the place of `bootstrap.dcs`.
async fn restore_dynamic(
    source: &Source,
    settings: &Settings,
    store: &StoreClient,
    mut dynamic: Section,
) -> anyhow::Result<()> {
    dynamic.shift_remove("standby_cluster");
    for backup in [&json!(null), &settings.dynamic["primacy"]["backup"]] {
        patch(&mut dynamic, Section::from_iter([("primacy".to_owned(), json!({"backup": backup}))]));
    }
    if let Err(error) = source.read(Some(&dynamic)) {
        note!(
            "warning: the cluster gets bootstrap.dcs, because the backup's dynamic configuration does not suit this member: {error}"
        );
        dynamic.clone_from(&settings.dynamic);
    }
    // A failure here would discard the restored files.
    while let Err(error) =
        dynamic_config::change(store, Change::Replace(dynamic.clone(), None), async |_, _| Ok(())).await
    {
        note!("could not store the dynamic configuration; retrying: {error}");
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    }
    Ok(())
}
