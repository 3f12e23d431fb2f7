//! The interface to the process that supervises PostgreSQL.

use std::ffi::OsString;
use std::path::PathBuf;

/// Starts and kills PostgreSQL's processes. In the agent, the guard implements this.
pub trait Runner {
    /// Starts the postmaster, and returns once it has been spawned. `primary` is true if it will accept
    /// writes. `preload` replaces the value of `LD_PRELOAD`.
    fn start(
        &self,
        argv: Vec<OsString>,
        preload: Option<String>,
        log: PathBuf,
        primary: bool,
    ) -> impl Future<Output = Result<(), String>>;
    /// Kills every process of the instance, and returns when none is running.
    fn kill_all(&self) -> impl Future<Output = Result<(), String>>;
    /// Whether any process of the instance is running.
    fn any_left(&self) -> impl Future<Output = Result<bool, String>>;
    /// Gives the lowest priority to a process whose memory the kernel is freeing.
    fn defer_exit(&self, _pid: u32) {}
    /// Whether that priority has no effect, because the kernel divides the CPU time among sessions.
    fn has_autogroups(&self) -> bool {
        false
    }
    /// Records that the server has shut down, although the kernel may still be freeing its memory.
    fn note_shutdown(&self) {}
}
