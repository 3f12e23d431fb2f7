//! Applies reloaded settings that need an action. All other settings are simply read at each use.

use crate::adapter;
use crate::context::Context;
use crate::fencing::GuardClient;
use crate::replication::Follower;
use primacy_core::{Span, Time};
use primacy_member::host::clock::{deadline, now};
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::settings::Settings;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

/// The timeout for switching the synchronous mode. It is short because the next probe waits for the switch,
/// and the core treats a late probe as a hang.
const SWITCH_TIMEOUT: Span = Span::secs(1);

/// The pause before a failed switch is repeated.
const SWITCH_RETRY: Span = Span::secs(5);

/// The synchronous mode, as far as the adapter needs to know it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SyncMode {
    /// The configuration asks for synchronous standbys.
    configured: bool,
    /// The mode is configured, or it was switched off and the core has not released the waiting commits yet.
    active: bool,
    /// The synchronous standbys are a fixed set rather than a quorum.
    fixed_standbys: bool,
}

/// Tracks which settings have been applied.
pub(crate) struct Reconfigurer {
    ctx: Context,
    guard: Rc<GuardClient>,
    follower: Rc<Follower>,
    applied: RefCell<Arc<Settings>>,
    /// The mode that the adapter is in.
    sync_mode: Cell<SyncMode>,
    /// When to repeat the switch, if the running server may not be in that mode yet.
    retry_switch_at: Cell<Option<Time>>,
    warnings: LogRateLimiter,
}

impl Reconfigurer {
    /// Starts from `settings`, with which the adapter was created.
    pub(crate) fn new(
        ctx: Context,
        guard: Rc<GuardClient>,
        follower: Rc<Follower>,
        settings: Arc<Settings>,
    ) -> Reconfigurer {
        let sync_mode = SyncMode {
            configured: settings.core.acks > 0,
            active: ctx.postgres.current_settings().synchronous,
            fixed_standbys: settings.core.chosen,
        };
        Reconfigurer {
            ctx,
            guard,
            follower,
            applied: RefCell::new(settings),
            sync_mode: Cell::new(sync_mode),
            retry_switch_at: Cell::new(None),
            warnings: LogRateLimiter::default(),
        }
    }

    /// Returns once a reload has replaced the settings that were applied last.
    pub(crate) async fn changed(&self) {
        let applied = self.applied.borrow().clone();
        // The context holds the sender, so the channel cannot close.
        let _ = self.ctx.live.subscribe().wait_for(|current| !Arc::ptr_eq(current, &applied)).await;
    }

    /// Applies the current settings. Call this only between operations, so that a start or a promotion sees one
    /// synchronous mode throughout. If the call is cancelled, the next one completes the work.
    pub(crate) async fn apply(&self) {
        self.update_watchdog();
        let old = self.applied.borrow().clone();
        let new = self.ctx.settings();
        if !Arc::ptr_eq(&old, &new) {
            if let Err(error) = adapter::reload_postgres(&self.ctx.postgres, &new).await {
                tracing::warn!(%error, "could not update the password file or pg_hba.conf; run `primacy reload` to retry");
            }
            if affects_upstream(&old, &new) {
                self.follower.settings_changed();
            }
            self.applied.replace(new.clone());
        }
        self.switch_sync_mode(&new).await;
    }

    /// On a leader, new lease timings take effect only with the next heartbeat, so they are read from the core.
    pub(crate) fn update_watchdog(&self) {
        let policy = self.ctx.settings().watchdog_policy;
        self.ctx.with_node(|node| self.guard.set_watchdog_timing(node.config(), policy));
    }

    async fn switch_sync_mode(&self, settings: &Settings) {
        let current = self.sync_mode.get();
        let configured = settings.core.acks > 0;
        let active = configured || current.active && adapter::is_synchronous(settings, &self.ctx.data_dir);
        let wanted = SyncMode { configured, active, fixed_standbys: settings.core.chosen };
        if wanted == current && self.retry_switch_at.get().is_none_or(|at| now() < at) {
            return;
        }
        self.sync_mode.set(wanted);
        self.retry_switch_at.set(Some(now()));
        let postgres = &self.ctx.postgres;
        let new = primacy_postgres::Settings { synchronous: active, ..adapter::reloaded(postgres, settings) };
        let result = postgres.switch_sync_mode(&new, deadline(SWITCH_TIMEOUT)).await;
        self.retry_switch_at.set(result.is_err().then(|| now() + SWITCH_RETRY));
        if let Err(error) = result
            && self.warnings.is_due(now(), "").is_some()
        {
            tracing::warn!(%error, "could not apply the new synchronous mode to PostgreSQL; retrying");
        }
    }
}

/// Whether a standby's `primary_conninfo` or `restore_command` may differ between two configurations.
fn affects_upstream(old: &Settings, new: &Settings) -> bool {
    let old = &old.postgres;
    let new = &new.postgres;
    old.replication != new.replication
        || old.restore_command != new.restore_command
        // The parameters determine the default timeouts in `primary_conninfo`.
        || old.parameters != new.parameters
}
