//! The agent's own records about the data directory, and about directories that were set aside (which the PostgreSQL
//! adapter calls quarantined).

pub(crate) mod generation;
pub(crate) mod kept_wal;
pub(crate) mod last_seen;
pub mod losses;
pub mod offline;
pub mod previous_cluster;
pub(crate) mod retention;
pub mod space;
pub mod state_file;
pub(crate) mod volume;
