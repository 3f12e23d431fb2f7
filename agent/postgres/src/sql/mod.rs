//! Connections to the local server.

pub(crate) mod pinned;
pub(crate) mod pool;
pub(crate) mod session;
mod sessions;

pub(crate) use sessions::Sessions;
