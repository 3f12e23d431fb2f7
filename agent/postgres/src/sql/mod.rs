//! Connections to the local server.
#![warn(clippy::indexing_slicing, clippy::string_slice, reason = "no reply of a server may cause a panic")]

pub(crate) mod pinned;
pub(crate) mod pool;
pub(crate) mod row;
pub(crate) mod session;
mod sessions;
mod utf8_rows;

pub(crate) use sessions::Sessions;
