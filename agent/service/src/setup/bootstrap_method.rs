//! `primacy backup bootstrap`: a command for `bootstrap.method` that restores managed backups.
//!
//! It is for members whose files are written before anybody has read the repository, such as pods. The agent replays the WAL afterwards.

use super::from_backup;
use crate::backup::Progress;
use crate::backup::catalog::{Origin, Stanza};
use crate::backup::pgbackrest::PgBackRest;
use crate::backup::secrets::Secrets;
use crate::backup::target::{Target, time_text};
use crate::config::backup::{config_path, original_stanza, strict_restore_command};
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
    /// `None` means the end of the archive, unless a major upgrade has continued the stanza.
    pub target: Option<Target>,
    pub timeline: Option<u32>,
}

/// Restores a backup into the empty data directory of the member that `source` describes, from the repository of its managed backups.
///
/// # Errors
/// If the backups are unsuitable, or the new cluster would write to a stanza that exists.
pub async fn run(source: &Source, request: Request, progress: Progress<'_>) -> anyhow::Result<()> {
    let (settings, _) = source.read(None).map_err(|error| anyhow!(error))?;
    let data_dir = directories::resolve(&settings.postgres.data_dir)?;
    ensure!(
        !data_dir.join("PG_VERSION").exists(),
        "{} has a database, and is left unchanged; this command is for bootstrap.method",
        data_dir.display()
    );
    let store = StoreClient::for_command(&settings)?;
    // An earlier attempt may have stored the dynamic configuration, which the agent then uses.
    let stored = crate::store::snapshot::Snapshot::read(&store).await?.contents.section().cloned();
    let (settings, _) = source.read(stored.as_ref()).map_err(|error| anyhow!(error))?;
    let own =
        settings.backup().context("set bootstrap.dcs.primacy.backup to the repository of the backups")?;
    let mut tool = PgBackRest::of_member(&settings, own.clone());
    check_stanzas(&tool.stanzas().await?, &own.stanza, &request)?;
    tool.backup.stanza.clone_from(&request.stanza);
    let section = Section::from_iter([("stanza".to_owned(), json!(request.stanza))]);
    let wanted = from_backup::Source::new(
        section,
        Secrets::default(),
        request.target.unwrap_or(Target::Latest),
        request.timeline,
    );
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
    parameters.insert(
        "restore_command",
        strict_restore_command(&config_path(&settings.postgres), &stanza.name, &data_dir),
    );
    let path = data_dir.join("postgresql.auto.conf");
    let lines: String =
        parameters.iter().map(|(name, value)| format!("{name} = {}\n", quoted(value))).collect();
    files::replace(&path, &(files::read(&path)? + &lines), files::PRIVATE)?;
    match origin.filter(|_| stored.is_none()) {
        Some(origin) => restore_dynamic(source, &settings, &store, origin.dynamic).await,
        None => Ok(()),
    }
}

/// Fails if the new cluster would write into another cluster's stanza, or would silently lack the commits since a major upgrade.
fn check_stanzas(stanzas: &[Stanza], own: &str, request: &Request) -> anyhow::Result<()> {
    ensure!(
        stanzas.iter().all(|stanza| stanza.name != own),
        "the new cluster would write to the stanza {own}, which exists; set primacy.backup.stanza{} to a new name. If {own} has newer \
         data, restore that",
        or_value("backup.stanza")
    );
    let Some(named) = stanzas.iter().find(|stanza| stanza.name == request.stanza && request.target.is_none())
    else {
        return Ok(());
    };
    let is_later = |stanza: &&Stanza| {
        original_stanza(&stanza.name) == original_stanza(&named.name) && stanza.version > named.version
    };
    match stanzas
        .iter()
        .filter(is_later)
        .filter_map(|stanza| Some((stanza.backups.last()?.ended, &stanza.name)))
        .max()
    {
        Some((at, name)) => bail!(
            "after a major upgrade, the backups have continued in the stanza {name}, whose newest is of {}; name that with --stanza{}. For \
             the earlier data, also give a target such as latest with --to{}",
            time_text(at),
            or_value("recovery.stanza"),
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
        return Ok(());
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
        let stanzas = [("shop", "17"), ("shop-pg18", "18"), ("shop-2", "17")].map(|(name, version)| {
            let mut stanza = Stanza::default();
            (stanza.name, stanza.version, stanza.backups) =
                (name.to_owned(), version.to_owned(), vec![Default::default()]);
            stanza
        });
        let check = |own, stanza: &str, target| {
            let result =
                check_stanzas(&stanzas, own, &Request { stanza: stanza.to_owned(), target, timeline: None });
            result.err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert!(check("shop-2", "shop-pg18", None).contains("the stanza shop-2, which exists"));
        assert!(check("new", "shop", None).contains("continued in the stanza shop-pg18"));
        assert_eq!(check("new", "shop", Some(Target::Latest)), "");
        assert_eq!([check("new", "shop-pg18", None), check("new", "shop-2", None)], ["", ""]);
    }
}
