//! `primacy backup bootstrap`: a command for `bootstrap.method` that restores managed backups.
//!
//! It is for members whose files are written before anybody has read the repository, such as pods. The agent replays the WAL afterwards.

use super::from_backup;
use crate::backup::Progress;
use crate::backup::catalog::{Origin, Stanza};
use crate::backup::pgbackrest::PgBackRest;
use crate::backup::secrets::Secrets;
use crate::backup::target::{Target, time_text};
use crate::config::backup::strict_restore_command;
use crate::config::{Section, Settings, Source, patch};
use crate::host::machine::or_value;
use crate::host::{directories, files};
use crate::store::StoreClient;
use crate::store::dynamic_config::{self, Change};
use anyhow::{Context as _, anyhow, bail, ensure};
use primacy_postgres::{Bytes, quoted};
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
    let (settings, document) = source.read(None).map_err(|error| anyhow!(error))?;
    let data_dir = directories::resolve(&settings.postgres.data_dir)?;
    ensure!(
        !data_dir.join("PG_VERSION").exists(),
        "{} has a database, and is left unchanged; this command is for bootstrap.method",
        data_dir.display()
    );
    let store = StoreClient::for_command(&settings)?;
    let stored = crate::store::snapshot::Snapshot::read(&store).await?.view.initialize;
    ensure!(
        stored.is_none_or(|it| it.system.is_none()),
        "the cluster exists, and is left unchanged; this command is for bootstrap.method"
    );
    let own =
        settings.backup().context("set bootstrap.dcs.primacy.backup to the repository of the backups")?;
    // The agent's own file follows the dynamic configuration, which may be that of a failed attempt.
    let config = settings.postgres.run_dir().join("pgbackrest.bootstrap.conf");
    let mut tool =
        PgBackRest::configure(&config, own.clone(), &Secrets::load(&settings, &document, &own)?, None)?;
    check_stanzas(&tool.stanzas().await?, &own.stanza, &request)?;
    tool.backup.stanza.clone_from(&request.stanza);
    let section = Section::from_iter([("stanza".to_owned(), json!(request.stanza))]);
    let wanted = from_backup::Source::new(section, Secrets::default(), request.target, request.timeline);
    let (stanza, version, plan) = wanted.plan(&tool, &settings.scope).await?;
    settings.postgres.find_programs(version, None).map_err(|why| {
        anyhow!(
            "the backup is of PostgreSQL {version}, but {why}; install that version{}",
            or_value("change image.tag")
        )
    })?;
    let origin = stanza.backups.iter().rev().find_map(|backup| backup.origin.clone());
    if let Some(Origin { superuser, .. }) =
        origin.as_ref().filter(|it| it.superuser != settings.postgres.superuser.username)
    {
        bail!(
            "the superuser of the backup is {superuser}; set postgresql.authentication.superuser.username to that"
        );
    }
    let mut restore = tool.command(&["restore", "--set", &plan.backup.label]);
    restore.arg(format!("--pg1-path={}", data_dir.display()));
    restore.arg(format!("--target-timeline={}", plan.parameters["recovery_target_timeline"]));
    tool.transfer(restore, &format!("restoring {}", Bytes(plan.backup.bytes)), progress).await?;
    let mut parameters = plan.parameters;
    parameters.insert("restore_command", strict_restore_command(&config, &stanza.name, &data_dir));
    let path = data_dir.join("postgresql.auto.conf");
    let lines: String =
        parameters.iter().map(|(name, value)| format!("{name} = {}\n", quoted(value))).collect();
    files::replace(&path, &(files::read(&path)? + &lines), files::PRIVATE)?;
    restore_dynamic(
        source,
        &settings,
        &store,
        origin.map_or_else(|| settings.dynamic.clone(), |it| it.dynamic),
    )
    .await
}

/// Fails if the new cluster would write into another cluster's stanza, or would silently lack the commits since an earlier recovery or a major upgrade.
fn check_stanzas(stanzas: &[Stanza], own: &str, request: &Request) -> anyhow::Result<()> {
    ensure!(
        stanzas.iter().all(|stanza| stanza.name != own),
        "the new cluster would write to the stanza {own}, which exists. If that has the newest data, name it with --stanza{}, and remove any \
         earlier target. In any case, set primacy.backup.stanza{} to a new name",
        or_value("recovery.stanza"),
        or_value("backup.stanza")
    );
    let Some(named) = stanzas.iter().find(|stanza| stanza.name == request.stanza && request.target.is_none())
    else {
        return Ok(());
    };
    let newest = |stanza: &Stanza| stanza.backups.last().map(|backup| backup.ended);
    let is_later = |stanza: &&Stanza| {
        stanza.is_upgrade_of(named) || stanza.system == named.system && newest(stanza) > newest(named)
    };
    match stanzas.iter().filter(is_later).filter_map(|stanza| Some((newest(stanza)?, &stanza.name))).max() {
        Some((at, name)) => bail!(
            "a recovery or a major upgrade has continued this database in the stanza {name}, whose newest backup is of {}; name that with \
             --stanza{}. To restore {} nevertheless, give a target such as latest with --to{}",
            time_text(at),
            or_value("recovery.stanza"),
            named.name,
            or_value("recovery.to")
        ),
        None => Ok(()),
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_a_used_stanza_and_an_outdated_one() {
        let stanzas = [("shop", 17, 1), ("shop-2", 17, 2), ("shop-2-pg18", 18, 3), ("other", 16, 4)].map(
            |(name, version, ended)| {
                let (mut stanza, mut backup) =
                    (Stanza::default(), crate::backup::catalog::BackupSet::default());
                backup.ended = ended;
                (stanza.name, stanza.version, stanza.system, stanza.backups) =
                    (name.to_owned(), version.to_string(), version, vec![backup]);
                stanza
            },
        );
        let check = |own, stanza: &str, target| {
            let result =
                check_stanzas(&stanzas, own, &Request { stanza: stanza.to_owned(), target, timeline: None });
            result.err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert!(check("shop-2", "shop", None).contains("the stanza shop-2, which exists"));
        assert!(check("new", "shop", None).contains("in the stanza shop-2,"));
        assert!(check("new", "shop-2", None).contains("in the stanza shop-2-pg18,"));
        assert_eq!([check("new", "shop", Some(Target::Latest)), check("new", "shop-2-pg18", None)], ["", ""]);
    }
}
