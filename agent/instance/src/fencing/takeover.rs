//! Takes over a PostgreSQL server that is already running when the agent starts.

use super::client::GuardClient;
use crate::context::Context;
use crate::timing::probe_deadline;
use primacy_core::policy::supervision::{Unguarded, handle_unguarded};
use primacy_guard::server::{LOG, WITHOUT_AGENT};
use std::io::Write as _;
use std::path::Path;

/// In the guard's log: follows the kills that an agent has reported.
const REPORTED: &str = "agent: copied the kills above to the agent's log\n";

/// Repeats the kills from the guard's log that no agent has been told of.
fn report_kills(log: &Path) {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let unreported = text.rsplit(REPORTED).next().unwrap_or_default();
    let kills: Vec<_> = unreported.lines().filter(|line| line.contains(WITHOUT_AGENT)).collect();
    kills.iter().for_each(|line| tracing::warn!("{line}"));
    if !kills.is_empty() {
        // After a failure they are reported once more.
        let _ = std::fs::File::options()
            .append(true)
            .open(log)
            .and_then(|mut file| file.write_all(REPORTED.as_bytes()));
    }
}

/// Reattaches to the previous agent's guard, or handles a server that runs without one. Returns whether a server that
/// Primacy does not manage is running on the data directory.
pub(crate) async fn take_over(ctx: &Context, guard: &GuardClient) -> bool {
    report_kills(&ctx.run_dir.join(LOG));
    if let Some(status) = guard.reattach().await {
        let running = guard.has_processes().await;
        let armed_epoch = status.armed.map(|(epoch, _)| epoch);
        if running {
            tracing::info!(armed_epoch, "reattached to the running PostgreSQL and its guard");
            ctx.postgres.resume_shutdown();
            if let Err(error) = ctx.postgres.adopt_sync_mode(probe_deadline()).await {
                tracing::warn!(%error, "could not apply the synchronous mode to the running PostgreSQL");
            }
        } else {
            tracing::info!(armed_epoch, "reattached to the guard; PostgreSQL is not running");
        }
        return false;
    }
    if !guard.has_processes().await {
        guard.disarm_watchdog();
        return false;
    }
    let action = handle_unguarded(ctx.postgres.identity().is_some(), ctx.settings().core.paused);
    match action {
        Unguarded::LeaveAlone => {}
        Unguarded::StartGuard => {
            tracing::info!(
                "PostgreSQL is running without a guard in maintenance mode; starting a guard for it"
            );
            // The result is not needed: any request starts a guard, which then finds the running server by
            // itself.
            guard.kill_deadline().await;
        }
        Unguarded::Kill => {
            tracing::warn!("PostgreSQL is running without a guard and could not be fenced; killing it");
            if !guard.kill().await {
                tracing::error!(
                    "some PostgreSQL processes have not exited after SIGKILL; check for hung storage"
                );
            }
        }
    }
    action == Unguarded::LeaveAlone
}
