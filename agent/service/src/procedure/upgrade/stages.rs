//! The work of each stage of a major upgrade.

use super::check::{Member, SURVEY_TIMEOUT};
use super::transfer;
use crate::backup::pgbackrest::PgBackRest;
use crate::backup::protocol::TIME_LIMIT;
use crate::backup::request;
use crate::config::Section;
use crate::control::Handles;
use crate::host::tasks::blocking;
use crate::host::{majors, random};
use crate::instance::{archive, convert, environment};
use crate::store::dynamic_config::{self, Change};
use crate::store::jobs::Queue;
use anyhow::{Context as _, anyhow};
use primacy_core::instance::Data;
use primacy_core::policy::procedure::{Procedure, Report, Stage, Upgrade};
use primacy_core::policy::restore::highest_used;
use primacy_core::{DataDirId, Position, SystemId};
use primacy_postgres::{Bytes, Instant, MajorUpgrade, Postgres, Version};
use std::path::Path;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time limit for archiving one file while the cluster has no primary.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of a member's work.
#[derive(Default)]
pub(in crate::procedure) struct Findings {
    /// Replaces [`Report::Done`].
    pub report: Option<Report>,
    /// Lines for the procedure's log.
    pub notes: Vec<String>,
    /// Entries for [`Upgrade::losses`].
    pub losses: Vec<String>,
}

/// Finds the new programs. They are recorded before the switch, so that the member finds them again whenever it starts.
async fn open(
    agent: &Handles,
    postgres: &Postgres,
    id: u64,
    goal: &Upgrade,
) -> anyhow::Result<(MajorUpgrade, Version)> {
    let (to, settings, own) = (Version::parse(&goal.to)?, agent.settings.get(), goal.clone());
    let bin_dir = blocking(move || {
        let dir = settings.postgres.find_programs(to, own.bin_dir.as_deref().map(Path::new));
        let dir =
            dir.map_err(|error| anyhow!("{error}; install it, or pass its directory with --bin-dir"))?;
        if !own.is_check && majors::recorded(&settings.postgres.run_dir(), Some(to)).as_ref() != Some(&dir) {
            majors::record(&settings.postgres.run_dir(), to, &dir)?;
        }
        anyhow::Ok(dir)
    });
    Ok((MajorUpgrade::new(postgres, id, to, bin_dir.await.map_err(anyhow::Error::msg)?), to))
}

pub(in crate::procedure) async fn work(
    agent: &Handles,
    postgres: &Postgres,
    procedure: &Procedure,
    goal: &Upgrade,
) -> anyhow::Result<Findings> {
    let (upgrade, to) = open(agent, postgres, procedure.id, goal).await?;
    let (me, mut findings) = (agent.settings.get().name.clone(), Findings::default());
    match &procedure.stage {
        Stage::Check => {
            (findings.notes, findings.losses) =
                Member { agent, postgres, upgrade: &upgrade, goal }.check(procedure, to).await?
        }
        Stage::Prepare => upgrade.prepare(&upgrade.survey(Instant::now() + SURVEY_TIMEOUT).await?).await?,
        Stage::Convert { end, .. } if me == goal.source => {
            findings.notes.extend(convert(agent, postgres, &upgrade, *end).await?)
        }
        // Only the checkpoint in the control file decides whether this member can link its files.
        Stage::Convert { end, .. } => drop(upgrade.flush_standby(end.lsn.0).await),
        Stage::Link { end, .. } => {
            if me != goal.source {
                let (_, bytes) = tokio::join!(
                    upgrade.flush_standby(end.lsn.0),
                    transfer::fetch(agent, &goal.source, procedure.id, upgrade.bundle())
                );
                let bytes =
                    bytes?.with_context(|| format!("{} no longer has the new catalogs", goal.source))?;
                tracing::info!(bytes, "fetched the new catalogs ({})", Bytes(bytes as u64));
            }
            let id = random::nonzero_u64()?;
            if upgrade.link(id).await? {
                findings.report = Some(Report::Linked { copy: DataDirId(id) });
            } else {
                anyhow::ensure!(me != goal.source, "its server was started again; repeat the command");
                findings.notes.push(format!(
                    "warning: {me} has not replayed the primary's shutdown checkpoint, so it will be cloned"
                ));
            }
        }
        Stage::Finish => {
            findings.notes.extend(begin_backups(agent, to).await);
            upgrade
                .analyze()
                .await
                .context("statistics are missing; run `vacuumdb --all --analyze-in-stages`")?;
        }
        _ => {}
    }
    Ok(findings)
}

/// Runs `pg_upgrade`, and archives the old version's last WAL meanwhile.
async fn convert(
    agent: &Handles,
    postgres: &Postgres,
    upgrade: &MajorUpgrade,
    end: Position,
) -> anyhow::Result<Option<String>> {
    let converted = async {
        let timeline = archive::highest_used(postgres, highest_used(&agent.status.view())).await.next();
        anyhow::Ok(upgrade.convert(convert::wal_position(end), timeline.0).await?)
    };
    let archived = async {
        let archive = postgres.archive(environment(), Instant::now() + ARCHIVE_TIMEOUT).await?;
        archive
            .push_remaining(ARCHIVE_TIMEOUT)
            .await
            .context("a restore of the old version would lack commits")
    };
    let (has_updates, ()) = tokio::try_join!(converted, archived)?;
    Ok(has_updates
        .then(|| "some extensions have later versions; run ALTER EXTENSION ... UPDATE afterwards".to_owned()))
}

/// Moves managed backups to a new stanza, in which the primary then takes a full backup. The old one stays as the way back.
async fn begin_backups(agent: &Handles, to: Version) -> Option<String> {
    let settings = agent.settings.get();
    let (backup, system) = (settings.backup()?, agent.status.view().initialize.as_ref()?.system?);
    let stanzas = timeout(TIME_LIMIT, PgBackRest::of_member(&settings, backup.clone()).stanzas()).await;
    let mut taken = stanzas.ok().and_then(Result::ok).unwrap_or_default();
    taken.retain(|stanza| SystemId(stanza.system) != system);
    let stanza = stanza_name(&backup.stanza, to, |name| taken.iter().any(|stanza| stanza.name == name));
    let patch =
        Section::from_iter([("primacy".to_owned(), serde_json::json!({"backup": {"stanza": stanza}}))]);
    while dynamic_config::change(&agent.client, Change::Patch(patch.clone()), async |_, _| Ok(()))
        .await
        .is_err()
        || Queue::Backups.update(&agent.client, |record| Some(request(record, true))).await.is_err()
    {
        sleep(Duration::from_secs(1)).await;
    }
    let earlier = (stanza != backup.stanza)
        .then(|| format!(". Add --stanza {stanza} to the `init --from-backup` command that you keep. The old version's backups stay in {} until you delete them", backup.location()));
    Some(format!("backups continue in the stanza {stanza}, with a full one{}", earlier.unwrap_or_default()))
}

/// The name of the stanza after `present`. A repeated call chooses the same one.
fn stanza_name(present: &str, to: Version, is_taken: impl Fn(&str) -> bool) -> String {
    let base = crate::config::backup::original_stanza(present);
    let names = (1..u32::MAX)
        .map(|number| if number == 1 { format!("{base}-pg{to}") } else { format!("{base}-pg{to}-{number}") });
    names.into_iter().find(|name| !is_taken(name)).unwrap_or_default()
}

/// The source's new data, and its ID.
pub(in crate::procedure) async fn inspect(
    agent: &Handles,
    postgres: &Postgres,
    id: u64,
    goal: &Upgrade,
) -> anyhow::Result<(Data, DataDirId)> {
    let found = open(agent, postgres, id, goal).await?.0.inspect().await?;
    let (data_dir, _) = postgres.upgraded_copy().context("the new data directory was deleted")?;
    Ok((convert::data(found.system_id, found.position, &found.forks), DataDirId(data_dir)))
}

/// Deletes the files of an upgrade, unless this member has yet to install them. The `last` procedure must have ended.
pub(in crate::procedure) async fn discard_leftovers(
    agent: &Handles,
    postgres: &Postgres,
    last: Option<&Procedure>,
) {
    let Some(node) = agent.status.node().filter(|node| !node.is_store_stale()) else { return };
    let is_awaited = postgres.upgraded_copy().is_some_and(|(_, copy)| {
        let system = Some(SystemId(copy.system));
        // The node may not have seen the switch yet.
        let has_switched = node.view().initialize.as_ref().and_then(|it| it.system) == system
            || last.is_some_and(|last| last.id == copy.procedure && last.stage == Stage::Complete);
        has_switched && node.instance().data().map(|data| data.system) != system
    });
    if !is_awaited && let Err(error) = postgres.discard_upgrade().await {
        tracing::warn!(standing = "upgrade files", %error, "could not delete the files of an upgrade");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_gets_an_unused_stanza() {
        let name = |present| {
            stanza_name(present, Version::parse("18").expect("supported"), |name| name == "used-pg18")
        };
        assert_eq!(
            ["main", "main-pg17-2", "main-pg18", "main-pgx"].map(name),
            ["main-pg18", "main-pg18", "main-pg18", "main-pgx-pg18"]
        );
        assert_eq!(["used", "used-pg18-2"].map(name), ["used-pg18-2"; 2]);
    }
}
