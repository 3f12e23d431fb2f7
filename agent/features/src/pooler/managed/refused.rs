//! Ends the wait of a client whose role the server refuses.
//!
//! PgBouncer logs in with keys from the role's last client login, which a new verifier invalidates. Older versions then let the
//! connected clients wait until `query_wait_timeout`. One that is disconnected logs in again, which provides new keys.

use super::state::State;
use crate::pooler::control::{Console, setting};
use crate::pooler::protocol::Pool;
use anyhow::Result;
use primacy_core::policy::pooler::LoginFailure;
use tokio::sync::watch;

const SETTING: &str = "query_wait_timeout";

/// The number of consecutive checks that must find a refused pool. A single failure can precede a successful login.
const CHECKS: u32 = 3;

pub(super) struct RefusedRoles {
    failures: watch::Receiver<Option<LoginFailure>>,
    checks: u32,
    /// The value of [`SETTING`], while it is lowered.
    original: Option<String>,
}

impl RefusedRoles {
    pub(super) fn new(state: &State) -> RefusedRoles {
        RefusedRoles { failures: state.control.login_failure.subscribe(), checks: 0, original: None }
    }

    /// Call this at intervals. It lowers the timeout until the next call, to the wait of the refused client.
    pub(super) async fn check(&mut self, state: &State, console: &mut Console, pools: &[Pool]) -> Result<()> {
        if let Some(original) = &self.original {
            console.run(&[format!("SET {SETTING} = '{original}'")]).await?;
            self.original = None;
        }
        let has_failed =
            self.failures.has_changed()? && *self.failures.borrow_and_update() == Some(LoginFailure::Other);
        let member = *state.control.member.borrow();
        let serves = member.primary_since.is_some() && !member.is_stopping;
        let waits = pools.iter().filter(|pool| pool.servers == 0).map(|pool| pool.wait_seconds);
        let wait = waits.max().unwrap_or(0);
        self.checks = if has_failed && serves { self.checks + 1 } else { 0 };
        if self.checks >= CHECKS && wait > 0 {
            tracing::warn!(
                "pooler: the server refuses PgBouncer's logins, as after a change of a password; disconnecting a waiting client"
            );
            self.checks = 0;
            self.original = Some(setting(&console.show("CONFIG").await?, SETTING).to_owned());
            console.run(&[format!("SET {SETTING} = '{wait}'")]).await?;
        }
        Ok(())
    }
}
