//! Starts PgBouncer's executable, and reads its log.

use super::directory::Directory;
use super::ini_files::Generator;
use super::placement::Placement;
use crate::pooler::control::{Program, SERVING_FILE, TIMEOUT};
use crate::pooler::protocol::Roles;
use crate::routing::discovery::Port;
use anyhow::{Context as _, Result, bail};
use primacy_core::policy::pooler::LoginFailure;
use primacy_member::host::escape::printable;
use primacy_member::host::tasks::try_blocking;
use primacy_member::settings::{Address, PoolerSettings, Settings};
use rustix::process::{Signal, set_parent_process_death_signal};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt as _, BufReader, Split};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;

/// The size after which further errors are left out of a message.
const ERRORS_BYTES_MAX: usize = 200;

/// Starts `program` with the files in `directory`.
pub(super) fn spawn(program: &Program, directory: &Directory) -> Result<Child> {
    let mut command = Command::from(primacy_os::command(&program.path));
    command.arg(SERVING_FILE).env_remove("NOTIFY_SOCKET");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    // In its own group, PgBouncer does not get the signal of Ctrl-C.
    command.process_group(0).kill_on_drop(true);
    let directory = std::fs::File::open(directory.path())?;
    let prepare = move || {
        rustix::process::fchdir(&directory)?;
        Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
    };
    // SAFETY: between fork and exec, the closure only makes system calls and does not allocate.
    unsafe { command.pre_exec(prepare) };
    command.spawn().with_context(|| format!("could not run {}", program.path.display()))
}

/// Checks that another PgBouncer starts with these settings. A running one would not report all faults at a reload, and some
/// would end it or stop it from loading roles. `ca` is the content of `ctl.cacert`.
pub(super) async fn try_settings(
    program: &Program,
    proxy: &Settings,
    pooler: &PoolerSettings,
    ca: String,
) -> Result<()> {
    let temporary =
        Directory::create(Port::ReadWrite).context("could not create a directory for PgBouncer")?;
    let directory = Directory::at(temporary.path());
    let placement = Placement {
        port: Port::ReadWrite,
        // It then has only its Unix socket.
        listen: Address { host: String::new(), port: pooler.listen.port },
        server: Address { host: "127.0.0.1".to_owned(), port: 1 },
        peers: Vec::new(),
    };
    let mut generator =
        Generator::new(super::state::admin_login(pooler, &placement)?, placement, directory.clone())?;
    let contents = generator.contents(proxy, pooler, ca);
    let roles = generator.roles(&Roles::default());
    let target = directory.clone();
    try_blocking(move || roles.write(&target).and_then(|()| contents.write(&target))).await?;
    let mut child = spawn(program, &directory)?;
    let mut log = Log::of(&mut child)?;
    let start = async {
        while let Some(line) = log.next().await {
            if line.starts_with("LOG process up") {
                return Ok(());
            }
        }
        bail!("PgBouncer does not start with them{}", log.errors)
    };
    timeout(TIMEOUT, start).await.context("PgBouncer hangs with them")?
}

/// PgBouncer's standard error.
pub(super) struct Log {
    lines: Split<BufReader<ChildStderr>>,
    /// The errors since the last other line, each after a semicolon.
    pub errors: String,
}

impl Log {
    pub(super) fn of(child: &mut Child) -> Result<Log> {
        let stream = child.stderr.take().context("PgBouncer has no standard error")?;
        Ok(Log { lines: BufReader::new(stream).split(b'\n'), errors: String::new() })
    }

    /// The next line from its level on, or `None` if PgBouncer has exited.
    pub(super) async fn next(&mut self) -> Option<String> {
        let line = printable(&String::from_utf8_lossy(&self.lines.next_segment().await.ok()??));
        // A line begins with the time and the process ID.
        let text = line.split_once("] ").map_or(line.as_str(), |(_, text)| text);
        if text.starts_with("LOG") || text.starts_with("WARNING") {
            self.errors.clear();
        } else if self.errors.len() < ERRORS_BYTES_MAX {
            self.errors += &format!("; {text}");
        }
        Some(text.to_owned())
    }
}

/// The failed login to the server that a `line` reports. No command of the admin console shows these. Only the beginning of a line
/// counts, because clients choose the names in it. With another `lc_messages`, the closed route shows that the server is down.
pub(super) fn login_failure(line: &str) -> Option<LoginFailure> {
    match line.strip_prefix("WARNING server login failed") {
        Some(error) if error.starts_with(": FATAL the database system is") => Some(LoginFailure::ServerDown),
        Some(_) => Some(LoginFailure::Other),
        // A rejected client gets an earlier error, which may be outdated.
        None => line.contains("server login has been failing").then_some(LoginFailure::Other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_cannot_make_the_server_seem_down() {
        let failure = |error| login_failure(&format!("WARNING server login failed: FATAL {error}"));
        assert_eq!(failure("the database system is starting up"), Some(LoginFailure::ServerDown));
        assert_eq!(failure("database \"the database system is\" does not exist"), Some(LoginFailure::Other));
    }
}
