//! The guard's command-line options and the files in its run directory.

use crate::kill::Instance;
use crate::proc::Proc;
use crate::socket::ShortPath;
use crate::watchdog::WatchdogConfig;
use std::ffi::OsString;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;

/// The name of the guard's socket in the run directory.
pub const SOCKET: &str = "guard.sock";
/// The name of the guard's log file in the run directory. A new guard appends to it, unless it has become large.
pub const LOG: &str = "guard.log";
/// Marks a line of the log about a kill of which no agent was notified.
pub const WITHOUT_AGENT: &str = "no agent was running";
/// The name of PostgreSQL's log in the run directory, which also gets the lines about fencing.
pub(super) const SERVER_LOG: &str = "postgres.log";
/// The name of the lock file in the run directory.
pub const LOCK: &str = "guard.lock";

/// The settings with which a guard is started.
#[derive(Clone, Debug)]
pub struct Options {
    /// The directory for the lock, the socket and the log. Each data directory has its own.
    pub run_dir: PathBuf,
    /// PostgreSQL's data directory, which need not exist yet.
    pub data_dir: PathBuf,
    /// The watchdog device, if one is configured.
    pub watchdog: Option<WatchdogConfig>,
}

impl Options {
    /// Tests the watchdog device, which also disables a watchdog that a killed guard left running.
    ///
    /// Does nothing while a guard or any PostgreSQL process is running, because the watchdog may be
    /// protecting them.
    ///
    /// # Errors
    /// Returns the reason why the device is unusable.
    pub fn try_watchdog(&self) -> Result<(), String> {
        let Some(config) = &self.watchdog else { return Ok(()) };
        let guarded = ShortPath::new(&self.run_dir, SOCKET)
            .and_then(|socket| UnixStream::connect(socket.path()))
            .is_ok();
        let instance = || Proc::open().map(|proc| Instance::new(&self.data_dir, None, Arc::new(proc)));
        let left = guarded || instance().map_or(true, |instance| instance.any_left());
        if left { Ok(()) } else { config.probe() }
    }

    /// These options as arguments of `primacy guard`.
    pub(crate) fn arguments(&self) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = vec![
            "--run-dir".into(),
            self.run_dir.clone().into(),
            "--data-dir".into(),
            self.data_dir.clone().into(),
        ];
        if let Some(WatchdogConfig { device, authority, beyond, required }) = &self.watchdog {
            arguments.extend(["--watchdog".into(), device.clone().into()]);
            arguments.extend(["--authority".into(), authority.to_string().into()]);
            arguments.extend(["--beyond".into(), beyond.to_string().into()]);
            arguments.extend(required.then(|| "--watchdog-required".into()));
        }
        arguments
    }

    /// Parses the output of [`arguments`](Options::arguments). Returns `None` if a required argument is
    /// missing.
    pub(crate) fn read(arguments: &[OsString]) -> Option<Options> {
        let value = |name: &str| arguments.iter().skip_while(|argument| *argument != name).nth(1);
        let watchdog = value("--watchdog").and_then(|device| {
            let number = |name| value(name)?.to_str()?.parse().ok();
            let required = arguments.iter().any(|argument| argument == "--watchdog-required");
            let authority = number("--authority")?;
            let beyond = number("--beyond")?;
            Some(WatchdogConfig { device: device.into(), authority, beyond, required })
        });
        Some(Options { run_dir: value("--run-dir")?.into(), data_dir: value("--data-dir")?.into(), watchdog })
    }
}
