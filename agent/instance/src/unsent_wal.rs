//! Delivers the WAL that a crashed primary has written but not sent. Under load it nearly always has a commit, which rules out a
//! failover until the standbys have it.

use crate::context::Context;
use anyhow::{Context as _, ensure};
use primacy_core::instance::Instance;
use primacy_core::{Epoch, Name, Node, Nonce, Role};
use primacy_member::http;
use primacy_member::settings::Settings;
use primacy_member::status::StatusHandle;
use primacy_postgres::{Error, Instant, Position, UnsentWal};
use serde::{Deserialize, Serialize};
use tokio::time::timeout_at;

/// The body of `POST /wal`.
#[derive(Serialize, Deserialize)]
pub struct Delivery {
    scope: String,
    member: Name,
    /// Identifies the leader's timeline.
    nonce: Nonce,
    wal: UnsentWal,
}

impl Delivery {
    /// Writes the WAL to this standby.
    ///
    /// # Errors
    /// Unless it follows the sender, and the sender still holds the lease.
    pub async fn accept(self, settings: &Settings, status: StatusHandle) -> Result<(), Error> {
        let is_recipient = self.scope == settings.scope && self.member == settings.name;
        let epoch = Epoch(self.wal.timeline);
        let nonce = self.nonce;
        let follows_sender = move || is_recipient && status.node_is(|node| follows(node, epoch, nonce));
        self.wal.write(settings.postgres.data_dir.clone(), follows_sender).await
    }
}

/// Whether the same WAL could now arrive by streaming.
fn follows(node: &Node, epoch: Epoch, nonce: Nonce) -> bool {
    let Instance::Standby { data, source: Some((_, followed)), .. } = node.instance() else { return false };
    let lease = node.view().lease.as_ref().filter(|lease| lease.released.is_none());
    matches!(node.role(), Role::Standby)
        && (data.position.epoch, *followed) == (epoch, epoch)
        && lease.is_some_and(|lease| (lease.epoch, lease.nonce) == (epoch, nonce))
        && node.persistent_state().lineage.contains(&(epoch, nonce))
}

/// Sends the WAL from `lsn` to `end` to the agent of a standby, and returns once it is durable there.
pub(crate) async fn send(
    ctx: &Context,
    member: &Name,
    lsn: u64,
    end: Position,
    by: Instant,
) -> anyhow::Result<()> {
    let settings = ctx.settings();
    let endpoint = ctx.directory.get().last_seen.get(member.as_str()).and_then(|key| key.api_endpoint());
    let endpoint = endpoint.context("its REST address is unknown")?;
    http::privacy::check_client(&settings, &endpoint)?;
    let nonce = ctx.with_node(|node| Some(node.lease()?.nonce)).flatten().context("the lease has ended")?;
    let wal = ctx.postgres.unsent_wal(lsn, end, by).await?;
    let body = serde_json::to_string(&Delivery {
        scope: settings.scope.clone(),
        member: member.clone(),
        nonce,
        wal,
    })?;
    let answer =
        timeout_at(by, http::command(&settings.rest, &endpoint, "/wal", &body, http::RESPONSE_TIMEOUT))
            .await??;
    ensure!(answer.code.is_success(), "{} {}", answer.code, answer.text);
    Ok(())
}
