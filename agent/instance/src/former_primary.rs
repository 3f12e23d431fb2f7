//! Ends the client sessions of a former primary, as [`primacy_core::policy::former_primary`] decides.

use crate::context::Context;
use crate::timing::probe_deadline;
use primacy_core::instance::Instance;
use primacy_core::policy::former_primary::{Serving, Stage, Tracker};
use primacy_core::policy::schedule::WallTime;
use primacy_core::{Name, Node, Span};
use primacy_member::host::clock::{now, sleep, span};
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_os::format;
use primacy_os::spawn_blocking;
use primacy_os::text_files;
use primacy_postgres::{Error, names};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// The pause before the sessions that were in a transaction are examined again, and after an error.
const INTERVAL: Span = Span::secs(1);

const REASON: &str = "ended client sessions on this former primary, so that writers reconnect to its successor; see \
                      primacy.stale_route_timeout";

/// The content of [`names::ROUTED`]. There is no file for [`Stage::Clear`].
#[derive(Serialize, Deserialize)]
struct Stored {
    cutoff_us: Option<i64>,
}

/// Follows the node's role for as long as the agent runs.
pub(crate) async fn run(ctx: Context) {
    let path = ctx.run_dir.join(names::ROUTED);
    let mut changes = ctx.status.node_changed.subscribe();
    let source = path.clone();
    let mut stored = spawn_blocking(move || load(&source)).await.unwrap_or_default();
    let mut tracker = Tracker::resume(stored);
    let errors = LogRateLimiter::default();
    while changes.changed().await.is_ok() {
        let Some(node) = ctx.status.node() else { continue };
        let wall = WallTime(span(UNIX_EPOCH.elapsed().unwrap_or_default()).0.cast_signed());
        let stage =
            tracker.advance(now(), wall, Serving::seen_by(&node, now()), ctx.settings().stale_route_timeout);
        // A full disk must not keep writers here, so the sessions are ended even if this fails.
        if std::mem::replace(&mut stored, stage) != stage
            && let Err(error) = store(path.clone(), stage).await
        {
            tracing::warn!(
                "a restarted agent will not know whether writers are routed to this member: {error:#}"
            );
        }
        let Stage::Ending(cutoff) = stage else { continue };
        match end_sessions(&ctx, &node, cutoff, REASON).await {
            Ok(true) => tracker.sessions_ended(),
            Err(error) if errors.is_due(now(), "sessions").is_some() => {
                tracing::warn!(%error, "could not end the client sessions of this former primary; trying again");
            }
            Ok(false) | Err(_) => sleep(INTERVAL).await,
        }
    }
}

/// Returns whether no session from before `cutoff` is left.
pub(crate) async fn end_sessions(
    ctx: &Context,
    node: &Node,
    cutoff: WallTime,
    reason: &str,
) -> Result<bool, Error> {
    if !matches!(node.instance(), Instance::Standby { ready: true, .. })
        || ctx.status.details.get().rejects_connections
    {
        return Ok(false);
    }
    let members = Vec::from_iter(node.view().members.keys().map(Name::as_str));
    let sessions = ctx.postgres.end_sessions_before(cutoff.0, &members, probe_deadline()).await?;
    if sessions.ended > 0 {
        tracing::info!(sessions = sessions.ended, in_transaction = sessions.busy, "{reason}");
    }
    Ok(sessions.busy == 0)
}

fn load(path: &Path) -> Stage {
    let Ok(json) = fs::read(path) else { return Stage::Clear };
    let cutoff_us = format::decode(&json).ok().and_then(|stored: Stored| stored.cutoff_us);
    cutoff_us.map(WallTime).map_or(Stage::Routed, Stage::Ending)
}

async fn store(path: PathBuf, stage: Stage) -> anyhow::Result<()> {
    spawn_blocking(move || {
        let cutoff_us = match stage {
            Stage::Clear => return Ok(text_files::if_exists(fs::remove_file(&path)).map(drop)?),
            Stage::Ending(cutoff) => Some(cutoff.0),
            _ => None,
        };
        text_files::replace(&path, &String::from_utf8(format::encode(&Stored { cutoff_us })?)?, 0o600)
    })
    .await?
}

#[test]
fn reads_the_released_file() {
    use primacy_member::fixtures::{release_0_3_fixture, round_trip};
    let stored: Stored = round_trip(&release_0_3_fixture(&format!("data.run/{}", names::ROUTED)));
    assert_eq!(stored.cutoff_us, Some(1_798_883_502_333_028));
}
