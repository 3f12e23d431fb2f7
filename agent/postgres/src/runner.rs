//! The interface to the process that supervises PostgreSQL.

use std::ffi::OsString;
use std::path::PathBuf;

/// Starts and kills PostgreSQL's processes. In the agent, the guard implements this.
pub trait Runner {
    /// Starts the postmaster, and returns once it has been spawned. `primary` is true if it will accept
    /// writes.
    fn start(
        &self,
        argv: Vec<OsString>,
        log: PathBuf,
        primary: bool,
    ) -> impl Future<Output = Result<(), String>>;
    /// Kills every process of the instance, and returns when none is left.
    fn kill_all(&self) -> impl Future<Output = Result<(), String>>;
    /// Whether any process of the instance is running.
    fn any_left(&self) -> impl Future<Output = Result<bool, String>>;
}
