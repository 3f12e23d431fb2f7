//! Operates the local server: start, stop, status, roles and configuration changes.

pub(crate) mod admission;
mod backup_points;
pub(crate) mod buffers;
pub(crate) mod checkpoint;
pub(crate) mod checksums;
pub(crate) mod config;
pub(crate) mod databases;
mod early_checkpoint;
pub(crate) mod hooks;
pub(crate) mod limits;
pub(crate) mod logins;
pub(crate) mod lost_standbys;
pub(crate) mod observe;
pub(crate) mod old_sessions;
pub(crate) mod pooled;
pub(crate) mod process;
pub(crate) mod reconfigure;
pub(crate) mod roles;
pub(crate) mod senders;
pub(crate) mod software;
pub(crate) mod start;
pub(crate) mod status;
pub(crate) mod stop;
pub(crate) mod table_locks;
pub(crate) mod tls_files;
pub(crate) mod wal_switch;
pub(crate) mod write_limit;
