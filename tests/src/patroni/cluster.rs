//! Runs three members and one etcd on the client host, under either Patroni or Primacy.

use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;

use super::ctl::Member;
use super::sample::{ETCD, MEMBERS, PASSWORD, Sample, port, rest_port};
use crate::client::http::{self, Response};
use crate::lab::Lab;
use crate::network::{CLIENT, enter};
use crate::system::command::{ChildGuard, capture};
use crate::system::{paths, postgres};

/// The timeout for waits. It is long because Patroni bootstraps slowly.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A three-member cluster on the client host.
pub struct Cluster {
    /// The working directory of all members, which holds their configuration, data and logs.
    pub directory: PathBuf,
    agent: PathBuf,
    user: (u32, u32),
}

/// Prepares the sample's configuration files in the directory `name`, starts etcd, and runs `work` in the
/// client host's network namespace.
pub fn with(
    lab: &Lab,
    name: &str,
    sample: Sample,
    work: impl FnOnce(&Cluster) -> Result<String> + Send,
) -> Result<String> {
    let (root, network) = (paths::lab_dir(&lab.name), lab.namespace(CLIENT)?);
    let user = paths::user("postgres").context("there is no user postgres")?;
    let cluster = Cluster { directory: root.join(name), agent: root.join("bin/primacy"), user };
    let run = || {
        enter(&network)?;
        let _etcd = cluster.prepare(sample)?;
        let result = work(&cluster);
        for member in MEMBERS {
            // Leave no server running, even after a failure.
            let _ = cluster.stop_postgres(member, "immediate");
        }
        result.map_err(|error| anyhow!("{error:#}{}", cluster.log_tails()))
    };
    std::thread::scope(|threads| threads.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Repeats `attempt` until it succeeds. Returns its last error after [`TIMEOUT`].
pub fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(_) if started.elapsed() < TIMEOUT => std::thread::sleep(Duration::from_millis(100)),
            result => return result,
        }
    }
}

/// Sends an authenticated REST request to a member. `line` has the form `METHOD PATH [BODY]`.
pub fn request(member: &str, line: &str) -> Result<Response> {
    let mut args = line.splitn(3, ' ');
    let (method, path) = args.next().zip(args.next()).context("expected METHOD PATH [BODY]")?;
    let address = format!("127.0.0.1:{}", rest_port(member));
    let body = args.next().map(str::to_owned);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        tokio::time::timeout(TIMEOUT, http::send(&address, method, path, Some(("u", "p")), body)).await?
    })
}

/// All members, with `leader` first.
pub fn beginning_with(leader: &str) -> [&'static str; 3] {
    let mut members = MEMBERS;
    members.sort_by_key(|member| *member != leader);
    members
}

impl Cluster {
    /// Writes the files, and starts etcd.
    fn prepare(&self, sample: Sample) -> Result<ChildGuard> {
        if self.directory.exists() {
            fs::remove_dir_all(&self.directory)?;
        }
        fs::create_dir_all(&self.directory)?;
        chown(&self.directory, Some(self.user.0), Some(self.user.1))?;
        for member in MEMBERS {
            fs::write(self.file(member), sample.file(member, &self.directory)?.to_string())?;
        }
        let url = format!("{}://{ETCD}", if sample == Sample::Tls { "https" } else { "http" });
        let mut etcd = self.program("etcd", "--data-dir etcd --listen-peer-urls http://127.0.0.1:23800");
        etcd.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        if sample == Sample::Tls {
            let args = "req -x509 -newkey rsa:2048 -nodes -subj /O=one -addext subjectAltName=IP:127.0.0.1 \
                         -keyout one.key -out one.crt";
            capture(self.program("openssl", args))?;
            etcd.args(
                "--client-cert-auth --trusted-ca-file one.crt --cert-file one.crt --key-file one.key"
                    .split(' '),
            );
        }
        self.start(etcd, "etcd")
    }

    /// The last lines of each member's log, for error messages; the log files are removed with the lab.
    fn log_tails(&self) -> String {
        let end = |member| {
            let log = fs::read_to_string(self.directory.join(format!("{member}.log"))).unwrap_or_default();
            let lines = log.lines().skip(log.lines().count().saturating_sub(8));
            lines.map(|line| format!("\n  {member}: {line}")).collect::<String>()
        };
        MEMBERS.map(end).concat()
    }

    fn file(&self, member: &str) -> PathBuf {
        self.directory.join(format!("{member}.yml"))
    }

    /// Changes the files of all members.
    pub fn edit(&self, change: impl Fn(&mut Value)) -> Result<()> {
        for path in MEMBERS.map(|member| self.file(member)) {
            let mut file = serde_json::from_slice(&fs::read(&path)?)?;
            change(&mut file);
            fs::write(path, file.to_string())?;
        }
        Ok(())
    }

    /// Builds a command that runs as the user postgres in the cluster's directory.
    pub fn program(&self, name: impl AsRef<Path>, args: &str) -> Command {
        let mut command = Command::new("setpriv");
        command.args([format!("--reuid={}", self.user.0), format!("--regid={}", self.user.1)]);
        command.args(["--clear-groups", "--"]).arg(name.as_ref()).args(args.split_whitespace());
        command.current_dir(&self.directory).env("LC_ALL", "C.UTF-8").env("HOME", &self.directory);
        command
    }

    /// Starts a command in the background, with its output appended to `NAME.log`.
    pub fn start(&self, mut command: Command, name: &str) -> Result<ChildGuard> {
        let log =
            fs::File::options().create(true).append(true).open(self.directory.join(format!("{name}.log")))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        Ok(ChildGuard(command.spawn().with_context(|| format!("start {name}"))?))
    }

    /// Starts a member's agent with Patroni's command line: the configuration file as the only argument.
    pub fn start_agent(&self, member: &str) -> Result<ChildGuard> {
        self.start(self.program(&self.agent, &format!("{member}.yml")), member)
    }

    /// Starts the agents of all members.
    pub fn start_agents(&self) -> Result<Vec<ChildGuard>> {
        MEMBERS.iter().map(|member| self.start_agent(member)).collect()
    }

    /// Runs a `primacy` command with a member's configuration file and returns its output.
    pub fn primacy(&self, member: &str, args: &str) -> Result<String> {
        capture(self.program(&self.agent, &format!("-c {member}.yml {args}")))
            .with_context(|| args.to_owned())
    }

    /// Waits until one member is the leader and the others stream from it. Returns the leader.
    pub fn wait_for_all(&self) -> Result<String> {
        retry(|| {
            let members: Vec<Member> =
                serde_json::from_str(&self.primacy(MEMBERS[0], "list batman -f json")?)?;
            let leader = members.iter().find(|one| one.role == "Leader" && one.state == "running");
            let leader = leader.with_context(|| format!("no leader: {members:?}"))?.member.clone();
            let followers =
                self.sql(&leader, "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")?;
            let listed = members.iter().filter(|one| one.state == "streaming").count();
            ensure!(
                listed == MEMBERS.len() - 1 && followers == listed.to_string(),
                "not all standbys are streaming: {members:?}"
            );
            Ok(leader)
        })
    }

    /// Runs SQL on a member over TCP and returns the result.
    pub fn sql(&self, member: &str, text: &str) -> Result<String> {
        let mut psql = self.program("psql", &format!("-XAt -h 127.0.0.1 -p {} -U postgres -c", port(member)));
        psql.arg(text).env("PGPASSWORD", PASSWORD).env("PGCONNECT_TIMEOUT", "2");
        Ok(capture(psql)?.trim().to_owned())
    }

    /// Waits until a query returns `expected` on every member.
    pub fn wait_for_result(&self, query: &str, expected: &str) -> Result<()> {
        MEMBERS.into_iter().try_for_each(|member| {
            retry(|| {
                let found = self.sql(member, query)?;
                ensure!(found == expected, "{query}: {member} returned {found} instead of {expected}");
                Ok(())
            })
        })
    }

    /// Stops a member's PostgreSQL with `pg_ctl` in the given shutdown mode.
    pub fn stop_postgres(&self, member: &str, mode: &str) -> Result<()> {
        let pg_ctl = postgres::bin_dir()?.join("pg_ctl");
        capture(self.program(pg_ctl, &format!("stop -m {mode} -D data/{member}"))).map(drop)
    }
}
