//! Reads the WAL that the core keeps after a restore or rebuild of the store, a demotion or a leader's loss of WAL, and reports the commits in it.
//!
//! The core sees only positions. If the WAL has no commit, as after a mere shutdown checkpoint, the core is told so and rejoins.

use crate::context::Context;
use crate::convert::wal_position;
use crate::replication::history_check::{LocalHistory, must_verify, parting_point};
use primacy_core::instance::Data;
use primacy_core::policy::standby_cluster::Verdict;
use primacy_core::rebuild::KeptFor;
use primacy_core::{DataDirId, Finding, Input, Position};
use primacy_member::host::clock::{deadline, now, tick};
use primacy_member::settings::STORE;
use primacy_member::status::Writer;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the status current. Never ends.
pub(crate) async fn run(ctx: Context) {
    let found = ctx.status.kept_wal.writer();
    let mut examined = None;
    let diverged = ctx.status.diverged.writer();
    loop {
        tick(INTERVAL).await;
        let kept = ctx.with_node(|node| node.status(now()).kept_wal).flatten();
        if examined == kept {
            continue;
        }
        found.update(|found| found.commits = None);
        let Some(wal) = kept else {
            examined = None;
            continue;
        };
        let own = ctx.with_node(|node| node.instance().data().cloned()).flatten();
        let demoted = own.filter(|own| wal.from.is_none() && must_verify(&ctx, own));
        let from = match &demoted {
            None => wal.from,
            Some(own) => match compare_with_leader(&ctx, own, &diverged).await {
                Some(Verdict::Continues) => Some(wal.end),
                Some(Verdict::Diverged(_) | Verdict::Unverified) => None,
                Some(Verdict::Behind) | None => continue,
                Some(verdict) => parting_point(verdict, own),
            },
        };
        examined = kept;
        let cause = if demoted.is_some() { KeptFor::Demotion } else { wal.cause };
        match commits(&ctx, from, wal.end).await {
            Some(contents) => found.update(|found| found.commits = Some(report(&ctx, &contents, cause))),
            None => {
                let Some(from) = from else { continue };
                found.update(|found| found.commit_free = Some((from, wal.end)));
                ctx.status.tell(Input::Found(Finding::CommitFreeWal(from, wal.end)));
            }
        }
    }
}

/// Compares the WAL `own` with the leader's, and keeps the result for the loss report; `None` if that fails.
async fn compare_with_leader(
    ctx: &Context,
    own: &Data,
    diverged: &Writer<Option<(DataDirId, Verdict)>>,
) -> Option<Verdict> {
    let leader = ctx.with_node(|node| Some(node.view().lease.as_ref()?.holder.clone()))??;
    let compared = LocalHistory::new(ctx, own).check_member(&ctx.upstream(&leader).ok()?).await;
    let verdict =
        compared.inspect_err(|error| tracing::debug!(%error, "could not compare the kept WAL")).ok()?;
    let data_dir = ctx.with_node(|node| node.persistent_state().copy).filter(|_| verdict.needs_repair());
    diverged.set(data_dir.zip(Some(verdict)));
    Some(verdict)
}

/// Logs and returns the message for the operator.
fn report(ctx: &Context, contents: &str, cause: KeptFor) -> String {
    let finding = match cause {
        KeptFor::LostWal => format!(
            "this member has WAL that the primary's storage has lost: {contents}. PostgreSQL stays stopped and its data is kept. \
             To keep these commits, see \"Storage has lost WAL\" in /usr/share/primacy/docs/operations/runbook.md"
        ),
        KeptFor::Demotion => format!(
            "this member has WAL from before the demotion that the leader lacks: {contents}. Its data is kept, so that you can \
             copy out the rows that you need"
        ),
        KeptFor::Recovery => format!(
            "this member has WAL that the primary lacks, because the cluster was recovered from another member or \
             from a backup of {STORE}: {contents}. PostgreSQL stays stopped and its data is kept. To keep these commits, see \"Member has commits that a recovery left \
             out\" in /usr/share/primacy/docs/operations/runbook.md"
        ),
    };
    let reason =
        format!("{finding}; to give them up, run `primacy reinit --accept-loss {}`", ctx.settings().name);
    tracing::warn!("needs an operator: {reason}");
    reason
}

/// Describes the transactions between two positions; `None` only if all of that WAL was read and there are none.
async fn commits(ctx: &Context, from: Option<Position>, end: Position) -> Option<String> {
    let Some(from) = from else {
        return Some(format!("it ends at {end}, and the point of divergence is unknown"));
    };
    if from == end {
        return None;
    }
    let by = deadline(ctx.settings().core.clone_timeout);
    match ctx.postgres.measure_loss(wal_position(from), wal_position(end), by).await {
        Ok(loss) if !loss.may_have_commits() => None,
        Ok(loss) => Some(loss.to_string()),
        Err(error) => Some(format!("the WAL from {from} to {end}, which could not be read ({error})")),
    }
}
