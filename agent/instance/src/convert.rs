//! Conversions between the types of the PostgreSQL adapter and those of the core.

use primacy_core::instance::{Data, Failure};
use primacy_core::{Epoch, Lsn, Position, SystemId};
use primacy_postgres::{Error, TimelineHistory};
use std::sync::Arc;

/// The core's description of a data directory.
pub fn data(system_id: u64, end: primacy_postgres::Position, forks: &TimelineHistory) -> Data {
    let convert = |at: primacy_postgres::Position| Position { epoch: Epoch(at.timeline), lsn: Lsn(at.lsn) };
    let forks = forks.iter().map(|(timeline, fork)| (Epoch(*timeline), convert(*fork))).collect();
    Data { system: SystemId(system_id), position: convert(end), forks: Arc::new(forks) }
}

/// The adapter's form of a WAL position.
pub fn wal_position(position: Position) -> primacy_postgres::Position {
    primacy_postgres::Position { timeline: position.epoch.0, lsn: position.lsn.0 }
}

/// The failure to report to the core. Logs why a rewind is impossible, because [`Failure::Hopeless`] carries no text.
pub fn failure(error: Error) -> Failure {
    match error {
        Error::TimedOut(_) => Failure::TimedOut,
        Error::Unrewindable(reason) => {
            tracing::warn!(%reason, "the data directory cannot be rewound; re-cloning instead");
            Failure::Hopeless
        }
        other => Failure::Other(other.to_string().into()),
    }
}

/// The failure of an operation that could not update the state file or the rewind marker.
pub(crate) fn state_failure(error: impl std::fmt::Display) -> Failure {
    Failure::Other(format!("could not save the state of the data directory: {error}").into())
}
