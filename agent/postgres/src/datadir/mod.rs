//! Reads, creates, quarantines and deletes data directories. Nothing here needs a running server.

pub(crate) mod accepted;
pub(crate) mod backup;
pub(crate) mod commit_times;
pub(crate) mod control;
pub(crate) mod create;
pub(crate) mod credentials;
pub(crate) mod evacuate;
pub(crate) mod external;
pub(crate) mod host_files;
pub(crate) mod inspect;
pub(crate) mod inventory;
pub(crate) mod kept;
pub(crate) mod loss;
pub(crate) mod lost_found;
pub(crate) mod manifest;
pub(crate) mod orphans;
pub(crate) mod quarantine;
pub(crate) mod recovery_marker;
pub(crate) mod retention;
pub(crate) mod slot_file;
pub(crate) mod timelines;
pub(crate) mod transit;
pub(crate) mod upgrade;
pub(crate) mod volume;
pub(crate) mod wal_dir;
pub(crate) mod wal_end;
