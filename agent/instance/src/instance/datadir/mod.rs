//! The agent's own records about the data directory, and about directories that were set aside (which the PostgreSQL
//! adapter calls quarantined).

pub(super) mod generation;
pub(super) mod kept_wal;
pub(super) mod last_seen;
pub mod losses;
pub mod offline;
pub mod previous_cluster;
pub(super) mod retention;
pub mod space;
pub mod state_file;
pub(super) mod volume;
