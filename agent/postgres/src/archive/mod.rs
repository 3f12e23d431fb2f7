//! Access to the WAL archive, and to the local files that are not archived yet.

pub(crate) mod archiver;
pub(crate) mod command;
pub(crate) mod config;
mod coverage;
pub(crate) mod histories;
pub(crate) mod inventory;
pub(crate) mod lookup;
pub(crate) mod restore;
pub(crate) mod spool;

pub use crate::names::ARCHIVE_SLOT as SLOT;
pub use archiver::ArchiverStats;
pub use config::{Archive, history_name};
pub use coverage::Coverage;
pub use histories::ArchivedHistory;
pub use inventory::{Inventory, Kind, Marker, WalFile};
pub use lookup::Lookup;
