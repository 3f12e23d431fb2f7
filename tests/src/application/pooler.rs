//! An application's host with a proxy and its pooler, set up as `docs/operations/pooler.md` says.

use crate::system::postgres;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result};
use serde::Deserialize;

use super::{LOGIN, Route};
use crate::cluster::{Cluster, Node, TIMEOUT};
use crate::lab::program::Program;
use crate::lab::shell::{Job, Output, Shell, retry, wait_until};

/// The proxy's file, in the host's home directory.
const FILE: &str = "pooler/proxy.yml";

/// The result of `primacy token --pooler`.
#[derive(Deserialize)]
struct Invitation {
    command: String,
    token: String,
}

/// The part of the output of `setup-proxy` that describes the pooler.
#[derive(Deserialize)]
struct Printed {
    pooler: Pooled,
}

#[derive(Deserialize)]
struct Pooled {
    version: String,
    #[serde(flatten)]
    route: Route,
}

/// Dropping it kills the proxy.
pub(crate) struct PoolerHost {
    pub shell: Shell,
    pub proxy: Program,
    pub pooled: Route,
    pub unpooled: Route,
    /// PgBouncer's version.
    pub version: String,
    agent: PathBuf,
}

impl PoolerHost {
    /// The pooled port.
    pub(crate) const PORT: u16 = 5003;

    /// The pooled port for reads.
    pub(crate) const READ_PORT: u16 = 5004;

    /// Sets up the host of `shell`, and starts the proxy in place of systemd.
    pub(crate) fn start(cluster: &Cluster, shell: Shell, member: &Node) -> Result<PoolerHost> {
        let agent = cluster.lab().agent();
        shell.sh("rm -rf pooler primacy-pooler-* primacy-reads-*")?;
        let pgbouncer = postgres::newest_pgbouncer()?;
        let options = format!(
            "--pgbouncer {} --http 127.0.0.1:5002 --no-start -o json > pooler.json",
            pgbouncer.display()
        );
        PoolerHost::set_up(&shell, &agent, member, &options)?.checked()?;
        let printed = fs::read_to_string(shell.home().join("pooler.json"))?;
        let Pooled { version, route } = serde_json::from_str::<Printed>(&printed)?.pooler;
        let proxy = spawn_proxy(&shell, &agent)?;
        let unpooled = serde_json::from_str(&printed)?;
        Ok(PoolerHost { shell, proxy, pooled: route, unpooled, version, agent })
    }

    /// Runs the command that `primacy token --pooler` prints, with further `options`, and with the token on its input.
    pub(crate) fn set_up(shell: &Shell, agent: &Path, member: &Node, options: &str) -> Result<Output> {
        let Invitation { command, token } = retry("a token for a pooler", TIMEOUT, || {
            let text = member.cli(&["token", "--pooler", "-o", "json"])?.checked()?;
            Ok(serde_json::from_str(&text[text.find('{').context("no JSON")?..])?)
        })?;
        let arguments = command.strip_prefix("sudo primacy ").with_context(|| command.clone())?;
        let script = format!("echo {token} | {} {arguments} --config {FILE} {options}", agent.display());
        shell.try_run(&["sh", "-c", &script])
    }

    /// Fetches the current CA certificates and key, as during a rotation.
    pub(crate) fn renew(&self, member: &Node) -> Result<()> {
        PoolerHost::set_up(&self.shell, &self.agent, member, "--update-ca")?.checked().map(drop)
    }

    /// Adds `lines` to the section `proxy.pooler`, and starts the proxy again.
    pub(crate) fn restart_with(&mut self, lines: &str) -> Result<()> {
        self.add_settings(lines)?;
        self.proxy.signal("TERM")?;
        retry("the proxy exits", TIMEOUT, || {
            (!self.proxy.job.is_running()).then_some(()).context("it runs")
        })?;
        self.proxy = spawn_proxy(&self.shell, &self.agent)?;
        Ok(())
    }

    /// Adds `lines` to the section `proxy.pooler`, which is the last one.
    pub(crate) fn add_settings(&self, lines: &str) -> Result<()> {
        let file = self.shell.home().join(FILE);
        let added: String = lines.lines().map(|line| format!("    {line}\n")).collect();
        Ok(fs::write(&file, fs::read_to_string(&file)? + &added)?)
    }

    /// Runs `statements` in one session through the pooler, as the role `app` unless `login` names another.
    pub(crate) fn spawn_sql(&self, login: &str, statements: &[&str]) -> Result<Job> {
        let conninfo = format!("{} dbname=postgres user=app password=app {login}", self.pooled.libpq);
        let mut words = vec!["psql", "-XAtqw", "-vON_ERROR_STOP=1", &conninfo];
        words.extend(statements.iter().flat_map(|statement| ["-c", statement]));
        self.shell.spawn(&words)
    }

    /// The result of one statement.
    pub(crate) fn sql(&self, login: &str, statement: &str) -> Result<String> {
        self.spawn_sql(login, &[statement])?.wait(TIMEOUT)?.checked()
    }

    /// Commits 50 transactions per second through the pooler until one fails, after which the job ends.
    pub(crate) fn spawn_writer(&self) -> Result<Job> {
        self.spawn_pgbench("", "-c1 -R50", "BEGIN;\nSELECT txid_current();\nCOMMIT;\n")
    }

    /// Repeats `script` with pgbench's `options`. `login` overrides parts of the connection string. A failed request ends its client.
    pub(crate) fn spawn_pgbench(&self, login: &str, options: &str, script: &str) -> Result<Job> {
        static SCRIPTS: AtomicU64 = AtomicU64::new(0);
        let file = format!("script-{}.sql", SCRIPTS.fetch_add(1, Ordering::Relaxed));
        fs::write(self.shell.home().join(&file), script)?;
        let command = format!("env {LOGIN} pgbench -n {options} -T100000 -f {file}");
        let conninfo = format!("{} {login}", self.pooled.libpq);
        self.shell.spawn(&command.split(' ').chain([conninfo.as_str()]).collect::<Vec<_>>())
    }

    /// Replaces the proxy's process, and waits until the new one has the ports.
    pub(crate) fn hand_over(&self, signal: &str) -> Result<()> {
        let handovers = || self.proxy.job.text().matches("the new process has taken over").count();
        let before = handovers();
        self.proxy.signal(signal)?;
        wait_until("a new process serves", TIMEOUT, || Ok(handovers() > before))
            .with_context(|| self.proxy.job.text())
    }

    /// The sum of the samples of `primacy_proxy_NAME`.
    pub(crate) fn metric(&self, name: &str) -> Result<u64> {
        let page = self.shell.run(&["curl", "-fsS", "http://127.0.0.1:5002/metrics"])?;
        let samples = page.lines().filter(|line| line.starts_with(&format!("primacy_proxy_{name}{{")));
        samples.map(|line| Ok(line.rsplit(' ').next().unwrap_or_default().parse::<u64>()?)).sum()
    }
}

/// PgBouncer's files go to `primacy-pooler-*` in the home directory, because all hosts share `/tmp`.
fn spawn_proxy(shell: &Shell, agent: &Path) -> Result<Program> {
    let directory = format!("RUNTIME_DIRECTORY={}", shell.home().display());
    let proxy =
        Program::spawn(shell, &["env", &directory, "setsid", &agent.to_string_lossy(), "proxy", FILE])?;
    proxy.wait_listening(PoolerHost::PORT)?;
    Ok(proxy)
}
