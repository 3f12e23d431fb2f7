//! The state of PostgreSQL's configuration: what is requested, `pg_hba.conf`, the sockets, and what the binaries support.

mod binaries;
pub(crate) mod hba;
mod hba_fallback;
pub(crate) mod hba_file;
pub(crate) mod hba_source;
mod requested;
mod slots;
pub(crate) mod sockets;

pub(crate) use binaries::Binaries;
pub(crate) use hba::Hba;
pub(crate) use requested::Requested;
pub(crate) use slots::Slots;
pub(crate) use sockets::Sockets;
