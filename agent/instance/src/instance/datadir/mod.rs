//! The agent's own records about the data directory, and about directories that were set aside (which the PostgreSQL
//! adapter calls quarantined).

pub mod generation;
pub mod kept_wal;
pub mod last_seen;
pub mod losses;
pub mod offline;
pub mod previous_cluster;
pub mod retention;
pub mod space;
pub mod state_file;
pub mod volume;
