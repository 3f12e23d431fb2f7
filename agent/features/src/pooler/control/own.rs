//! What differs for the PgBouncer that a proxy runs itself.

use std::path::PathBuf;
use tokio::sync::watch;

/// The configuration with which it serves.
pub(crate) const SERVING_FILE: &str = "pgbouncer.ini";

/// The configuration during a pause, which leads to a Unix socket of the proxy. A paused PgBouncer closes each server connection
/// that is not established at once, so over TCP it would lose every cancel request, and count that as a failed login.
///
/// The change of the destination also makes it forget the parameters of the former server, such as its version.
pub(crate) const PAUSED_FILE: &str = "paused.ini";

/// Keeps each pool that has a server connection from opening another. `PAUSE` and `RECONNECT` abort the logins in progress, after
/// which PgBouncer rejects that pool's requests until a login succeeds.
pub(crate) const STOP_LOGINS: &str = "SET default_pool_size = 1";

/// A proxy's own PgBouncer.
pub(crate) struct Own {
    /// The Unix socket of its admin console.
    pub socket: PathBuf,
    /// Set at each pause, and cleared by the reader.
    pub has_paused: watch::Sender<bool>,
    /// A newer process of the proxy gets the new clients.
    pub is_replaced: watch::Sender<bool>,
    /// PgBouncer has been told to close its port and to serve its remaining clients. It then resumes only single databases.
    pub has_closed_port: watch::Sender<bool>,
}

impl Own {
    pub(crate) fn new(socket: PathBuf) -> Own {
        Own {
            socket,
            has_paused: watch::Sender::default(),
            is_replaced: watch::Sender::default(),
            has_closed_port: watch::Sender::default(),
        }
    }
}
