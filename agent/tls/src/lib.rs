//! TLS for both ends, as clusters of PostgreSQL have it.
//!
//! - **Certificates are renewed** while the agent runs, often by a program and at night. [`Client`] and [`Server`] look
//!   at their files again every few seconds, in the background, and keep what they have while a file can't be read or a
//!   new certificate and its key don't fit together yet.
//! - **One certificate for everything.** Many use a single self-signed certificate as authority, server and client.
//!   The libraries refuse an authority's certificate for a server; here one that is in the trusted file itself is
//!   taken, as long as it is valid and has the right name.
//!
//! Nothing here waits for a disk once the first look has gone well.

mod client;
mod compat;
mod files;
mod fresh;
mod server;
pub mod testing;
#[cfg(test)]
mod tests;
mod verify;

pub use client::{Client, ServerVerification};
pub use compat::*;
pub use files::{Error, Files, Secret};
pub use server::{ClientAuth, Server, has_client_certificate};

/// One set of algorithms for all. The other one there is has much more code to build, and what it has beyond this (keys that
/// withstand quantum computers, the curve P-521) a network of one's own can do without.
#[expect(deprecated, reason = "for the lack of the former; see above")]
fn algorithms() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    rustls::crypto::ring::default_provider().into()
}

/// A connection of a client, after its handshake.
pub type ClientStream = tokio_rustls::client::TlsStream<tokio::net::TcpStream>;
/// A connection of a server, after its handshake.
pub type ServerStream = tokio_rustls::server::TlsStream<tokio::net::TcpStream>;
