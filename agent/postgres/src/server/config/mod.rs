//! Generates and reads PostgreSQL's configuration files.

pub(crate) mod conninfo;
pub(crate) mod defaults;
pub(crate) mod hba;
pub(crate) mod hba_fallback;
pub(crate) mod hba_file;
pub(crate) mod hba_source;
pub(crate) mod sockets;
pub(crate) mod sources;
pub(crate) mod sync_standbys;
pub(crate) mod unknown;
pub(crate) mod writer;

pub(crate) use crate::util::parser;
