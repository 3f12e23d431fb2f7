//! Tests of the proxy on loopback sockets. Each test plays both the client and the server, byte by byte.

mod cancel;
mod encryption;
mod holding;
mod limits;
mod relaying;
mod rig;
