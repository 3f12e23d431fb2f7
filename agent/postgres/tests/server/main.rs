//! Tests of the adapter against a real PostgreSQL. They form one binary, so that one test can run while
//! another waits.
#![allow(clippy::disallowed_methods, reason = "tests start their own programs")]

mod access;
mod admission;
mod archive;
mod clone;
mod commit_library;
mod common;
mod defaults;
mod hooks;
mod lifecycle;
mod loss;
mod missing_wal;
mod progress;
mod quarantine;
mod reconfigure;
mod rejoin;
mod replay;
mod rewind;
mod sessions;
mod slots;
mod sockets;
mod stop;
mod sync_mode;
mod tablespaces;
mod tls;
mod update;
mod user_settings;
