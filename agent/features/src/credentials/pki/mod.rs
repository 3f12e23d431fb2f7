//! The cluster CA, the members' certificates, and join tokens.
//!
//! Every member holds the CA's key. A member therefore renews its certificate without a network, and any member can
//! admit a new one.

mod authority;
mod certificate;
mod renewal;
pub mod revocation;
mod server_files;
mod token;

pub use authority::Authority;
pub use certificate::{Certificate, Pin};
pub use renewal::{change_authority, issue_first, keep_renewed, renew_at_start};
pub use server_files::reload_server;
pub use token::Token;

/// The file of the CA's certificate in `primacy.tls.dir`.
pub const CA_CERTIFICATE: &str = "ca.crt";
/// The file of the CA's private key.
pub(crate) const CA_KEY: &str = "ca.key";
/// The file of this member's certificate, which serves REST, etcd and PostgreSQL as server and as client.
pub const MEMBER_CERTIFICATE: &str = "member.crt";
/// The file of this member's private key.
pub(crate) const MEMBER_KEY: &str = "member.key";
