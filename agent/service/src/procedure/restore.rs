//! A member's work in the stages of a restore. The node installs the copy and clones the standbys.

use crate::backup::accept::{Accepted, archive_remaining_wal, check_space};
use crate::backup::protocol::{Mark, Request};
use crate::backup::{copy, request};
use crate::config::Settings;
use crate::control::Handles;
use crate::host::tasks::blocking;
use crate::store::jobs::Queue;
use anyhow::{Context as _, anyhow, ensure};
use primacy_core::policy::procedure::{Restore, Stage};
use primacy_core::{Node, Position};
use primacy_postgres::Postgres;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a primary that does not answer delays the restore.
const MARK_TIMEOUT: Duration = Duration::from_secs(5);

const ARCHIVE_PATIENCE: Duration = Duration::from_secs(30);

pub(super) async fn work(
    agent: &Handles,
    postgres: &Postgres,
    goal: &Restore,
    stage: &Stage,
) -> anyhow::Result<()> {
    let (settings, name) = (agent.settings.get(), goal.copy.clone());
    let is_source = settings.name == goal.source;
    match stage {
        Stage::Check if is_source => {
            let node = settled_node(agent).await;
            if let Some(reason) = node.needs_operator() {
                return Err(anyhow!("it needs an operator: {reason}. Correct that, or restore the copy on another member"));
            }
            ensure!(node.config().priority > 0, "it may not become the primary; remove its tag nofailover, or restore the copy on another member");
            let (view, bytes) = (node.view().clone(), goal.bytes);
            let check = move || Accepted::open(&settings, &name)?.check(&settings, &view, bytes);
            blocking(move || check().map_err(|error| format!("{error:#}"))).await.map_err(anyhow::Error::msg)
        }
        Stage::Check => {
            let bytes = goal.bytes;
            blocking(move || check_space(&settings, bytes)).await.map_err(anyhow::Error::msg)
        }
        Stage::Prepare => {
            Accepted::open(&settings, &name)?.prepare(postgres).await?;
            mark(agent).await;
            Ok(())
        }
        Stage::Archive { end, .. } => archive(&settings, postgres, *end).await.with_context(|| {
            format!("the last WAL before the restore is not archived, and remains only in the quarantined directory of {}", settings.name)
        }),
        Stage::Start => {
            while settings.backup().is_some() && Queue::Backups.update(&agent.client, |record| Some(request(record, true))).await.is_err() {
                sleep(Duration::from_secs(1)).await;
            }
            if is_source {
                // Only the log and the description of the copy are left.
                let _ = blocking(move || copy::discard(&settings, &name)).await;
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Archives the remaining WAL. A failure is retried for a limited time, because it delays the first backup.
async fn archive(settings: &Settings, postgres: &Postgres, end: Position) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        match archive_remaining_wal(settings, postgres, end).await {
            Err(_) if began.elapsed() < ARCHIVE_PATIENCE => sleep(Duration::from_secs(2)).await,
            result => return result,
        }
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
    if let Some(endpoint) = contents.leader_name().and_then(|name| contents.members.get(name)?.api_endpoint())
    {
        let (request, settings) =
            (Request::Mark("primacy before a restore".to_owned()), agent.settings.get());
        let sent = request.send_to_any::<Mark>(&settings.rest, &endpoint, || Ok(agent.client.clone()));
        let _ = timeout(MARK_TIMEOUT, sent).await;
    }
}
