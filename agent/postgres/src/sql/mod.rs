//! Connections to the local server.

pub(crate) mod pool;
pub(crate) mod session;
