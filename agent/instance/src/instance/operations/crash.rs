//! Answers the core's questions about a crashed primary.

use crate::host::clock::deadline;
use crate::instance::context::Context;
use crate::instance::convert::wal_position;
use crate::instance::replication::slot_survival::{ask_standbys, consumers_slots, inventory};
use primacy_core::Lsn;
use primacy_core::inquiry::{Answer, Inquiry, Question};
use primacy_core::policy::crash::STANDBY_TIMEOUT;
use primacy_postgres::Error;

/// Reads the data directory, and queries the standbys' servers.
pub async fn examine(ctx: &Context, inquiry: Inquiry) -> Result<Answer, Error> {
    let by = deadline(inquiry.timeout);
    Ok(match inquiry.question {
        Question::ReplayBytes(end) => {
            Answer::ReplayBytes(end.lsn.0.saturating_sub(ctx.postgres.redo_lsn(by).await?))
        }
        Question::Inventory(quorum, end) => {
            let standbys = ask_standbys(ctx, &quorum, deadline(STANDBY_TIMEOUT)).await;
            let mut known = inventory(ctx, &consumers_slots(ctx)?, &standbys);
            // A standby may have received only a part of a record, so the search starts at the end of a replayed one.
            let surviving = known.surviving_end(&quorum);
            if let Some(from) =
                standbys.values().map(|list| list.replayed).filter(|lsn| *lsn <= surviving.0).max()
            {
                known.commits_end = Some(Lsn(ctx.postgres.commits_end(from, wal_position(end), by).await?));
            }
            Answer::Inventory(known)
        }
        _ => Answer::Unknown,
    })
}
