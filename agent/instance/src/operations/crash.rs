//! Answers the core's questions about a crashed primary.

use crate::context::Context;
use crate::convert::wal_position;
use crate::replication::slot_survival::{ask_standbys, consumers_slots, inventory};
use crate::timing::RETRY_INTERVAL;
use crate::unsent_wal;
use futures_util::future::join_all;
use primacy_core::inquiry::{Answer, Inquiry, Inventory, Question};
use primacy_core::policy::crash::STANDBY_TIMEOUT;
use primacy_core::quorum::Quorum;
use primacy_core::{Lsn, Name, Span};
use primacy_member::host::clock::{deadline, sleep};
use primacy_postgres::{Error, Instant, Position};

/// The longest that crash recovery is delayed for the standbys to receive and replay the last WAL.
const DELIVERY_TIMEOUT: Span = Span::millis(1_500);

/// Reads the data directory, and queries the standbys' servers.
pub(crate) async fn examine(ctx: &Context, inquiry: Inquiry) -> Result<Answer, Error> {
    let by = deadline(inquiry.timeout);
    Ok(match inquiry.question {
        Question::ReplayBytes(end) => {
            Answer::ReplayBytes(end.lsn.0.saturating_sub(ctx.postgres.redo_lsn(by).await?))
        }
        Question::Inventory(quorum, end) => {
            let standbys = ask_standbys(ctx, quorum.members.keys(), deadline(STANDBY_TIMEOUT)).await;
            let mut known = inventory(ctx, &consumers_slots(ctx)?, &standbys);
            // A standby may have received only a part of a record, so the search starts at the end of a replayed one.
            let surviving = known.surviving_end(&quorum);
            if let Some(from) =
                standbys.values().map(|list| list.replayed).filter(|lsn| *lsn <= surviving.0).max()
            {
                known.commits_end = Some(Lsn(ctx.postgres.commits_end(from, wal_position(end), by).await?));
            }
            let mut with_all_wal = known.clone();
            with_all_wal.flushed.values_mut().for_each(|lsn| *lsn = end.lsn);
            // With such sessions, the missing commits have probably been acknowledged. Recovery keeps the primary's copy of them.
            let has_asynchronous_sessions =
                Option::as_ref(&ctx.status.unreplicated.get()).is_some_and(|it| !it.opted_out.is_empty());
            if !has_asynchronous_sessions
                && known.loss(&quorum).is_some()
                && with_all_wal.loss(&quorum).is_none()
            {
                complete_standbys(ctx, &quorum, wal_position(end), &mut known).await;
            }
            Answer::Inventory(known)
        }
        _ => Answer::Unknown,
    })
}

/// Sends each standby the WAL that it lacks, and updates its position. PostgreSQL reports such WAL only once it has replayed it.
async fn complete_standbys(ctx: &Context, quorum: &Quorum, end: Position, known: &mut Inventory) {
    let by = deadline(DELIVERY_TIMEOUT);
    let send = async |(name, flushed): (&Name, &Lsn)| {
        let sent = unsent_wal::send(ctx, name, flushed.0, end, by).await;
        match &sent {
            Ok(()) => {
                tracing::info!(bytes = end.lsn - flushed.0, "sent the crashed server's last WAL to {name}")
            }
            Err(error) => tracing::warn!(%error, "could not send the crashed server's last WAL to {name}"),
        }
        sent.ok().map(|()| name.clone())
    };
    let behind = known.flushed.iter().filter(|(_, flushed)| flushed.0 < end.lsn);
    let complete: Vec<Name> = join_all(behind.map(send)).await.into_iter().flatten().collect();
    while !complete.is_empty() && known.loss(quorum).is_some() && Instant::now() < by {
        sleep(RETRY_INTERVAL).await;
        let standbys = ask_standbys(ctx, quorum.members.keys(), by)
            .await
            .into_iter()
            .filter(|(name, _)| complete.contains(name));
        known.flushed.extend(standbys.map(|(name, list)| (name, Lsn(list.received.max(list.replayed)))));
    }
}
