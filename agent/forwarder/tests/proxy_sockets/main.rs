//! Tests of the proxy on loopback sockets. Each test plays both the client and the server, byte by byte.
#![allow(clippy::disallowed_methods, reason = "tests start their own programs")]

mod cancel;
mod encryption;
mod holding;
mod limits;
mod relaying;
mod rig;
