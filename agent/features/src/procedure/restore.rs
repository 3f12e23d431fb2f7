//! A member's work in the stages of a restore. The node installs the copy and clones the standbys.

use crate::backup::accept::{Accepted, archive_remaining_wal, check_space};
use crate::backup::jobs::Queue;
use crate::backup::protocol::{Mark, Request};
use crate::backup::{copy, request};
use crate::handles::Handles;
use anyhow::{bail, ensure};
use primacy_core::policy::procedure::{Restore, Stage};
use primacy_core::{Node, Position};
use primacy_member::host::tasks::try_blocking;
use primacy_member::settings::Settings;
use primacy_postgres::Postgres;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a primary that does not answer delays the restore.
const MARK_TIMEOUT: Duration = Duration::from_secs(5);

/// For how long a failure to archive the remaining WAL is retried. That delays the first backup.
const ARCHIVE_PATIENCE: Duration = Duration::from_secs(30);

/// A member's work in one stage. None of it changes a data directory of the cluster.
pub(super) enum Task {
    /// The source checks that it can lead, and that the copy can take the place of its data.
    CheckSource,
    /// Another member checks that a clone fits beside its data.
    CheckStandby,
    /// The source shuts the copy down.
    Prepare,
    /// The member with the most WAL archives that, up to its `end`.
    Archive { end: Position },
    /// The new primary requests a backup.
    Start,
}

impl Task {
    /// `None` for a stage in which no member has work.
    pub(super) fn of(stage: &Stage, is_source: bool) -> Option<Task> {
        match stage {
            Stage::Check if is_source => Some(Task::CheckSource),
            Stage::Check => Some(Task::CheckStandby),
            Stage::Prepare => Some(Task::Prepare),
            Stage::Archive { end, .. } => Some(Task::Archive { end: *end }),
            Stage::Start => Some(Task::Start),
            _ => None,
        }
    }
}

pub(super) async fn run(
    agent: &Handles,
    postgres: &Postgres,
    goal: &Restore,
    task: Task,
) -> anyhow::Result<()> {
    let settings = agent.settings.get();
    match task {
        Task::CheckSource => check_source(agent, goal.clone()).await,
        Task::CheckStandby => {
            let bytes = goal.bytes;
            try_blocking(move || check_space(&settings, bytes)).await
        }
        Task::Prepare => {
            Accepted::open(&settings, &goal.copy)?.prepare(postgres).await?;
            mark(agent).await;
            Ok(())
        }
        Task::Archive { end } => archive(&settings, postgres, end).await,
        Task::Start => {
            start(agent, goal.clone()).await;
            Ok(())
        }
    }
}

async fn check_source(agent: &Handles, goal: Restore) -> anyhow::Result<()> {
    let node = settled_node(agent).await;
    if let Some(reason) = node.needs_operator() {
        bail!("it needs an operator: {reason}. Correct that, or restore the copy on another member");
    }
    ensure!(
        node.config().priority > 0,
        "it may not become the primary; remove its tag nofailover, or restore the copy on another member"
    );
    let settings = agent.settings.get();
    let view = node.view().clone();
    try_blocking(move || Accepted::open(&settings, &goal.copy)?.check(&settings, &view, goal.bytes)).await
}

/// Archives the remaining WAL.
async fn archive(settings: &Settings, postgres: &Postgres, end: Position) -> anyhow::Result<()> {
    let began = Instant::now();
    while let Err(error) = archive_remaining_wal(settings, postgres, end).await {
        if began.elapsed() >= ARCHIVE_PATIENCE {
            return Err(error.context(format!(
                "the last WAL before the restore is not archived, and remains only in the quarantined \
                 directory of {}",
                settings.name
            )));
        }
        sleep(Duration::from_secs(2)).await;
    }
    Ok(())
}

/// Runs on the primary, which has therefore installed the copy or cloned it.
async fn start(agent: &Handles, goal: Restore) {
    let settings = agent.settings.get();
    if settings.backup.is_some() {
        while Queue::Backups.update(&agent.client, |record| Some(request(record, true))).await.is_err() {
            sleep(Duration::from_secs(1)).await;
        }
    }
    if settings.name == goal.source {
        // Only the log and the description of the copy are left. `primacy doctor` lists what cannot be
        // deleted.
        let _ = try_blocking(move || copy::discard(&settings, &goal.copy)).await;
    }
}

/// The node, once it has read the store.
async fn settled_node(agent: &Handles) -> std::sync::Arc<Node> {
    loop {
        match agent.status.node().filter(|node| !node.is_store_stale()) {
            Some(node) => return node,
            None => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Has the primary commit once more. A later recovery to a time needs a commit after that time.
async fn mark(agent: &Handles) {
    let contents = agent.directory.get();
    let Some(leader) = contents.leader_name().and_then(|name| contents.members.get(name)) else { return };
    let Some(endpoint) = leader.api_endpoint() else { return };
    let settings = agent.settings.get();
    let request = Request::Mark("primacy before a restore".to_owned());
    let sent = request.send_to_any::<Mark>(&settings.rest, &endpoint, || Ok(agent.client.clone()));
    let _ = timeout(MARK_TIMEOUT, sent).await;
}
