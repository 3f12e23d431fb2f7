//! `primacy upgrade`: makes the running agent and guard switch to the installed executable.

use super::args::{Cli, Command, UpgradeArgs};
use super::cluster::settings;
use super::failure::{Code, Failure};
use super::terminal::{notify, print};
use crate::daemon::live_upgrade::preflight;
use crate::daemon::live_upgrade::socket::{self, Report, Request};
use clap::Parser as _;
use primacy_guard::socket::ShortPath;
use primacy_member::settings::Source;
use primacy_os::proc;
use rustix::fs::{Mode, OFlags};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

/// How long an agent that has just been started may take to create its socket.
const START_WAIT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The time for the agent's checks and for both handovers, in addition to `--timeout`.
const WORK_TIMEOUT: Duration = Duration::from_secs(240);
const REPORT_BYTES_MAX: u64 = 1 << 20;

pub(super) async fn run(args: &UpgradeArgs) -> Result<(), Failure> {
    if args.preflight {
        return match Cli::try_parse_from(super::arguments::arguments(args.agent.clone()))
            .map(|cli| cli.command)
        {
            Ok(Command::Agent { config }) => print(&preflight::answer(&Source::of(config.as_deref())).await?),
            _ => Err(Failure::not_done("it does not accept the agent's command line")),
        };
    }
    let stream = connect(&socket::directory(&settings(&args.cluster)?)).await?;
    let limit = WORK_TIMEOUT + Duration::from_secs(args.timeout.into());
    let unknown =
        |what| Failure(Code::Unknown, format!("the agent {what} during the upgrade; check its log"));
    match timeout(limit, request(stream, args.timeout)).await {
        Ok(Some(Ok(text))) => print(&text),
        Ok(Some(Err(text))) => Err(Failure::not_done(text)),
        Ok(None) => Err(unknown("exited")),
        Err(_) => Err(unknown("stopped answering")),
    }
}

async fn connect(run_dir: &Path) -> Result<UnixStream, Failure> {
    let shown = run_dir.display();
    let end = Instant::now() + START_WAIT;
    loop {
        let error = match try_connect(run_dir).await {
            Ok(stream) => return Ok(stream),
            Err(error) => error,
        };
        if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) {
            let path = run_dir.join(socket::NAME);
            let remedy = "run this command as root or as the agent's user";
            return Err(Failure::not_done(format!("cannot use {}: {error}; {remedy}", path.display())));
        } else if Instant::now() < end {
            sleep(RETRY_DELAY).await;
        } else if has_agent(run_dir) {
            return Err(Failure::not_done(
                "the running agent is of a release without live upgrades, and was left alone. Restart its service \
                 once: on the standbys first, and on the primary after `primacy switchover`; or on all members between \
                 `primacy pause` and `primacy resume`, which keeps PostgreSQL running",
            ));
        } else {
            let text =
                format!("no agent is running in {shown}; its next start uses the installed executable");
            return Err(Failure(Code::Unreachable, text));
        }
    }
}

/// The directory's owner can link the socket's name to any other socket, so nothing is sent to another user's process.
async fn try_connect(run_dir: &Path) -> io::Result<UnixStream> {
    let stream = UnixStream::connect(ShortPath::new(run_dir, socket::NAME)?.path()).await?;
    let listener = stream.peer_cred()?.uid();
    if listener == 0 || listener != run_dir.metadata()?.uid() {
        return Err(io::Error::other(format!(
            "it belongs to a process of user {listener}, which is not the agent"
        )));
    }
    Ok(stream)
}

/// Whether the lock file names a running agent. The PID only selects a message; no signal is sent to it.
fn has_agent(run_dir: &Path) -> bool {
    let check = || {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let lock =
            std::fs::File::from(rustix::fs::open(run_dir.join("agent.lock"), flags, Mode::empty()).ok()?);
        let pid: u32 = io::read_to_string(lock.take(16)).ok()?.trim().parse().ok()?;
        let same_user = proc::owner(pid)? == run_dir.metadata().ok()?.uid();
        Some(same_user && pid != std::process::id() && proc::stat(pid).ok()?.comm == "primacy")
    };
    check() == Some(true)
}

/// Sends the request, prints the progress, and returns the agent's last report; `None` if it sends none.
async fn request(mut stream: UnixStream, timeout_s: u32) -> Option<Result<String, String>> {
    let line = serde_json::to_string(&Request::Upgrade { timeout_s }).ok()? + "\n";
    stream.write_all(line.as_bytes()).await.ok()?;
    let mut lines = BufReader::new(stream.take(REPORT_BYTES_MAX)).lines();
    loop {
        match serde_json::from_str(&lines.next_line().await.ok()??) {
            Ok(Report::Progress(text)) => notify(&text),
            Ok(Report::Done(text)) => return Some(Ok(text)),
            Ok(Report::Failed(text)) => return Some(Err(text)),
            // A later release may send other reports.
            Err(_) => {}
        }
    }
}
