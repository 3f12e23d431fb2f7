//! Prepares a server that has become writable, after a promotion or a start as primary.

use super::bootstrap;
use crate::archive::Archiver;
use crate::context::Context;
use crate::convert::failure;
use crate::fencing::GuardClient;
use crate::timing::{RETRY_INTERVAL, STEP_TIMEOUT};
use primacy_core::instance::{Failure, Instance, Op, Operation};
use primacy_core::{Epoch, Node, Nonce, Span};
use primacy_member::host::clock::{deadline, instant, now, sleep};
use primacy_postgres::Instant;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// How long the agent waits for a new primary's checkpoint. PostgreSQL continues it after the timeout.
const CHECKPOINT_TIMEOUT: Span = Span::secs(3_600);

/// How long a restarted primary waits for its standbys, which usually reconnect within 100 ms.
const RECONNECT_WAIT: Span = Span::millis(200);

/// The time in which standbys usually connect to a new primary. Checking the roles earlier would slow them down.
const ROLES_DELAY: Duration = Duration::from_secs(1);

/// The steps that follow a promotion or a start as primary.
pub(super) struct PrimarySetup {
    ctx: Context,
    guard: Rc<GuardClient>,
    archiver: Archiver,
    /// The epoch for which `initialize` has completed. It need not be repeated after a crash of PostgreSQL.
    initialized: Cell<Option<(Epoch, Nonce)>>,
}

impl PrimarySetup {
    /// Creates the component; no epoch counts as initialized yet.
    pub(super) fn new(ctx: Context, guard: Rc<GuardClient>, archiver: Archiver) -> PrimarySetup {
        PrimarySetup { ctx, guard, archiver, initialized: Cell::new(None) }
    }

    /// Writes the epoch marker on a server that has become writable and, in a new cluster, creates the roles.
    /// Only a failure in a new cluster fails the operation, because standbys cannot connect without the roles.
    pub(super) async fn initialize(&self, operation: &Operation) -> Result<(), Failure> {
        let postgres = &self.ctx.postgres;
        let by = instant(operation.until.min(now() + STEP_TIMEOUT));
        let nonce = operation.saved.lineage.last().map_or(Nonce(0), |(_, nonce)| *nonce);
        let epoch = Some((operation.epoch, nonce));
        let is_bootstrap = self.ctx.with_node(|node| node.view().quorum_record.is_none()).unwrap_or(true);
        if !is_bootstrap {
            // In strict mode, `finish_promotion` follows only once a standby streams, and none can log in with an outdated password.
            postgres.ensure_roles(ROLES_DELAY);
        }
        if self.initialized.get() == epoch {
            self.wait_for_standbys().await;
            return Ok(());
        }
        if operation.op == Op::StartInPlace && is_bootstrap {
            while let Err(error) = postgres.prepare_roles(by).await {
                if Instant::now() >= by || !self.guard.has_processes().await {
                    return Err(failure(error));
                }
                tracing::warn!(%error, "could not create the roles; retrying");
                sleep(RETRY_INTERVAL).await;
            }
            bootstrap::forget_logical_slots(&self.ctx, by).await?;
        }
        match postgres.write_epoch_marker(operation.epoch.0, nonce.0, postgres.brief_deadline(by)).await {
            Ok(()) => self.initialized.set(epoch),
            Err(error) => {
                tracing::warn!(%error, "primacy.epoch was not updated; the setting is only informational")
            }
        }
        if operation.op == Op::StartInPlace {
            bootstrap::start_hook(&self.ctx);
        }
        Ok(())
    }

    /// Waits briefly for synchronous standbys to reconnect after a restart. Otherwise the core would first set an empty list of
    /// synchronous standbys, and clients would have to wait for a second change.
    async fn wait_for_standbys(&self) {
        let end = now() + RECONNECT_WAIT;
        let is_synchronous =
            |node: &Node| node.view().quorum_record.as_ref().is_some_and(|it| it.quorum.acks > 0);
        let expected = self.ctx.with_node(is_synchronous).unwrap_or(false);
        while expected && now() < end {
            match self.ctx.postgres.probe(instant(end)).await {
                Ok(probe) if probe.followers.is_empty() => sleep(RETRY_INTERVAL).await,
                Ok(_) | Err(_) => return,
            }
        }
    }

    /// Enables archiving and starts a checkpoint. No member can be rewound to this primary before that is complete.
    pub(super) async fn finish_promotion(&self, instance: &Instance, by: Instant) -> Result<(), Failure> {
        let postgres = self.ctx.postgres.clone();
        let by = by.min(deadline(STEP_TIMEOUT));
        // The configured names and passwords may have changed since the roles were created. This does not wait, because
        // another session may hold a lock on the roles.
        postgres.ensure_roles(Duration::ZERO);
        // Apply the primary's parameters before enabling the archiver, because they may include
        // `archive_command`.
        postgres.apply_primary_config(by).await.map_err(failure)?;
        self.archiver.open(by).await.map_err(failure)?;
        if !matches!(instance, Instance::Primary { checkpointed: true, .. }) {
            tokio::spawn(async move {
                if let Err(error) = postgres.checkpoint(deadline(CHECKPOINT_TIMEOUT)).await {
                    tracing::warn!(%error, "the checkpoint after the promotion failed; rewinds wait for the next one");
                }
            });
        }
        Ok(())
    }
}
