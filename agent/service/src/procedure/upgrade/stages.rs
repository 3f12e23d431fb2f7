//! The work of each stage of a major upgrade.

use super::check::{Member, SURVEY_TIMEOUT};
use super::findings::{Findings, listed_indexes};
use super::transfer;
use crate::backup::pgbackrest::PgBackRest;
use crate::backup::protocol::TIME_LIMIT;
use crate::backup::request;
use crate::config::Section;
use crate::control::Handles;
use crate::host::clock::now;
use crate::host::tasks::blocking;
use crate::host::{majors, random};
use crate::instance::{archive, convert, environment};
use crate::procedure::command::ACCEPTS_WRITES;
use crate::store::dynamic_config::{self, Change};
use crate::store::jobs::Queue;
use crate::store::procedure::update;
use anyhow::{Context as _, anyhow, bail};
use primacy_core::instance::Data;
use primacy_core::policy::procedure::{Goal, Procedure, Report, Stage, Upgrade};
use primacy_core::policy::restore::highest_used;
use primacy_core::{DataDirId, Position, SystemId};
use primacy_postgres::{Bytes, Instant, Linking, MajorUpgrade, Postgres, Version};
use std::path::Path;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time limit for archiving one file while the cluster has no primary.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The interval between two attempts of the first commit.
const COMMIT_INTERVAL: Duration = Duration::from_millis(50);

/// The most databases whose indexes the log names.
const DATABASES_MAX: usize = 10;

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
    let mut findings = Findings::default();
    if let Stage::Resume { .. } = procedure.stage {
        postgres.discard_upgrade().await?;
        return Ok(findings);
    }
    let (upgrade, to) = open(agent, postgres, procedure.id, goal).await?;
    let me = agent.settings.get().name.clone();
    match &procedure.stage {
        Stage::Check => {
            return Member { agent, postgres, upgrade: &upgrade, goal }.check(procedure, to).await;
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
            match upgrade.link_and_verify(id).await? {
                Linking::Unfit(reason) if me == goal.source => {
                    bail!("its new data directory has failed the verification: {reason}")
                }
                Linking::Unfit(reason) => {
                    findings.notes.push(format!("warning: {me} will be cloned: {reason}"))
                }
                Linking::Verified => findings.report = Some(Report::Linked { copy: DataDirId(id) }),
                _ => {}
            }
        }
        Stage::Finish => {
            let (committed, backups) =
                tokio::join!(first_commit(agent, postgres, procedure), begin_backups(agent, to));
            findings.notes.extend(backups);
            findings.notes.extend(
                committed
                    .err()
                    .map(|error| format!("warning: {me} has not committed a transaction yet: {error}")),
            );
            if let Err(error) = upgrade.analyze().await {
                findings.notes.push(format!(
                    "warning: {me}: statistics are missing; run `vacuumdb --all --analyze-in-stages`: {error}"
                ));
            }
            findings.notes.extend(indexes_to_rebuild(postgres).await);
        }
        _ => {}
    }
    Ok(findings)
}

/// Waits until this member, the new primary, has committed a transaction, and records that.
async fn first_commit(agent: &Handles, postgres: &Postgres, procedure: &Procedure) -> anyhow::Result<()> {
    let deadline = Instant::now() + SURVEY_TIMEOUT;
    loop {
        let committed = match agent.status.node_is(|node| node.is_primary(now())) {
            true => postgres.commit_once(deadline).await.map_err(anyhow::Error::from),
            false => Err(anyhow!("its lease is not valid")),
        };
        match committed {
            Ok(()) => break,
            Err(error) if Instant::now() >= deadline => return Err(error),
            Err(_) => sleep(COMMIT_INTERVAL).await,
        }
    }
    let record = |procedure: &mut Procedure| {
        if let Goal::Upgrade(goal) = &mut procedure.goal {
            goal.has_committed = true;
        }
        procedure.note(ACCEPTS_WRITES);
    };
    while update(&agent.client, procedure, record).await.is_err() {
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// The warnings about the indexes whose collation has changed.
async fn indexes_to_rebuild(postgres: &Postgres) -> Vec<String> {
    let found = postgres.indexes_to_rebuild(Instant::now() + SURVEY_TIMEOUT).await.unwrap_or_default();
    let warning = |(database, indexes): (&String, &Vec<String>)| {
        format!(
            "warning: run REINDEX now for these indexes of database {database}, whose collation has changed: {}",
            listed_indexes(indexes)
        )
    };
    let mut warnings: Vec<String> = found.iter().take(DATABASES_MAX).map(warning).collect();
    warnings.extend(
        (!found.is_empty())
            .then(|| "`primacy doctor` names the indexes that remain to be rebuilt".to_owned()),
    );
    warnings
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
