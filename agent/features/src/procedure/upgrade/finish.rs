//! The last stage of a major upgrade, on the new primary. The upgrade cannot be aborted any more, so its
//! failures are warnings.

use super::check::SURVEY_TIMEOUT;
use crate::backup::jobs::Queue;
use crate::backup::pgbackrest::PgBackRest;
use crate::backup::protocol::TIME_LIMIT;
use crate::backup::request;
use crate::handles::Handles;
use crate::procedure::command::ACCEPTS_WRITES;
use anyhow::ensure;
use primacy_core::SystemId;
use primacy_core::policy::procedure::{Goal, Procedure};
use primacy_member::host::clock::now;
use primacy_member::settings::Section;
use primacy_member::settings::backup::original_stanza;
use primacy_postgres::{Instant, MajorUpgrade, Postgres, Version};
use primacy_store::records::dynamic_config::{self, Change};
use primacy_store::records::procedure::update;
use serde_json::json;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The interval between two attempts of the first commit.
const COMMIT_INTERVAL: Duration = Duration::from_millis(50);

/// The interval between two attempts to write to the store.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the lines for the procedure's log.
pub(super) async fn run(
    agent: &Handles,
    postgres: &Postgres,
    procedure: &Procedure,
    upgrade: &MajorUpgrade,
    to: Version,
) -> Vec<String> {
    let me = agent.settings.get().name.clone();
    let (committed, backups) =
        tokio::join!(first_commit(agent, postgres, procedure), begin_backups(agent, to));
    let mut notes = Vec::from_iter(backups);
    if let Err(error) = committed {
        notes.push(format!("warning: {me} has not committed a transaction yet: {error}"));
    }
    if let Err(error) = upgrade.analyze().await {
        notes.push(format!(
            "warning: {me}: statistics are missing; run `vacuumdb --all --analyze-in-stages`: {error}"
        ));
    }
    notes
}

/// Waits until this member has committed a transaction, and records that.
async fn first_commit(agent: &Handles, postgres: &Postgres, procedure: &Procedure) -> anyhow::Result<()> {
    let mut deadline = Instant::now() + SURVEY_TIMEOUT;
    while let Err(error) = commit(agent, postgres, deadline).await {
        if agent.status.software.get().holds_clients {
            deadline = Instant::now() + SURVEY_TIMEOUT;
        }
        if Instant::now() >= deadline {
            return Err(error);
        }
        sleep(COMMIT_INTERVAL).await;
    }
    let record = |procedure: &mut Procedure| {
        if let Goal::Upgrade(goal) = &mut procedure.goal {
            goal.has_committed = true;
        }
        procedure.note(ACCEPTS_WRITES);
    };
    while update(&agent.client, procedure, record).await.is_err() {
        sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

async fn commit(agent: &Handles, postgres: &Postgres, deadline: Instant) -> anyhow::Result<()> {
    ensure!(agent.status.node_is(|node| node.is_primary(now())), "its lease is not valid");
    Ok(postgres.commit_once(deadline).await?)
}

/// Moves managed backups to a new stanza, in which the primary then takes a full backup. The old one stays as
/// the way back.
async fn begin_backups(agent: &Handles, to: Version) -> Option<String> {
    let settings = agent.settings.get();
    let backup = settings.backup.clone()?;
    let system = agent.status.view().initialize.as_ref()?.system?;
    let stanzas = timeout(TIME_LIMIT, PgBackRest::of_member(&settings, backup.clone()).stanzas()).await;
    let mut taken = stanzas.ok().and_then(Result::ok).unwrap_or_default();
    taken.retain(|stanza| SystemId(stanza.system) != system);
    let stanza = stanza_name(&backup.stanza, to, |name| taken.iter().any(|stanza| stanza.name == name));
    while !store_stanza(agent, &stanza).await {
        sleep(RETRY_INTERVAL).await;
    }
    let mut note = format!("backups continue in the stanza {stanza}, with a full one");
    if stanza != backup.stanza {
        note += &format!(
            ". Add --stanza {stanza} to the `init --from-backup` command that you keep. The old version's \
             backups stay in {} until you delete them",
            backup.location()
        );
    }
    Some(note)
}

/// Configures the `stanza`, and requests a full backup. Returns whether the store has confirmed both.
async fn store_stanza(agent: &Handles, stanza: &str) -> bool {
    let patch = Section::from_iter([("primacy".to_owned(), json!({"backup": {"stanza": stanza}}))]);
    if dynamic_config::change(&agent.client, Change::Patch(patch), async |_, _| Ok(())).await.is_err() {
        return false;
    }
    Queue::Backups.update(&agent.client, |record| Some(request(record, true))).await.is_ok()
}

/// The name of the stanza after `present`. A repeated call chooses the same one.
fn stanza_name(present: &str, to: Version, is_taken: impl Fn(&str) -> bool) -> String {
    let first = format!("{}-pg{to}", original_stanza(present));
    let mut name = first.clone();
    let mut number = 1;
    while is_taken(&name) {
        number += 1;
        name = format!("{first}-{number}");
    }
    name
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
