//! TLS clients and servers for the certificate setups that are common in PostgreSQL clusters.
//!
//! - **Certificate renewal.** [`Client`] and [`Server`] reload their files in the background every few
//!   seconds while they are in use, and at [`reload_all`]. They keep the previous certificates while a file is unreadable, or a new
//!   certificate and its key do not match yet.
//! - **One certificate for everything.** Many clusters use a single self-signed certificate as authority,
//!   server and client. rustls rejects a CA certificate as a server certificate; this crate accepts it if it
//!   is itself in the trusted file, is within its validity period, and has the right name.
//!
//! After the initial load, no connection waits for the disk.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own programs"))]

mod ciphers;
mod client;
mod files;
mod reloading;
mod server;
pub mod testing;
#[cfg(test)]
mod tests;
mod verify;

pub use ciphers::Ciphers;
pub use client::{Client, ClientStream};
pub use files::{Error, Files, Secret, decrypt_key};
pub use reloading::reload_all;
pub use server::{ClientAuth, Server, ServerStream, has_client_certificate};
pub use verify::ServerVerification;
