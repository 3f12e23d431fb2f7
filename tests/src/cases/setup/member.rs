//! A member that `primacy init` or `primacy join` creates in a lab host, without root and without systemd.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cases::harness::{Cluster, Job, Node, Output, TIMEOUT, wait_for, wait_until};

pub(super) struct Member {
    pub node: Node,
    pub dir: PathBuf,
    agent: Option<Job>,
}

/// One member for each host. The directory's name needs quoting in YAML, in libpq and in `postgresql.conf`.
pub(super) fn members<const N: usize>(cluster: &Cluster) -> [Member; N] {
    cluster.nodes::<N>().map(|node| Member { dir: node.home().join("it's #1"), node, agent: None })
}

/// Checks that a command has failed with a message that contains `expected`.
pub(crate) fn assert_refused(output: Output, expected: &str) {
    assert!(!output.success && output.text.contains(expected), "expected {expected:?}: {}", output.text);
}

/// The JSON object after the notes in a command's output.
pub(super) fn json(output: Output) -> Result<Value> {
    let text = output.checked()?;
    Ok(serde_json::from_str(&text[text.find("{\n").with_context(|| format!("no JSON in: {text}"))?..])?)
}

impl Member {
    pub(super) fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    pub(super) fn address(&self) -> String {
        self.node.host.address().to_string()
    }

    /// Runs `PREFIX primacy WORDS --dir DIR`.
    pub(super) fn set_up(&self, prefix: &[&str], words: &[&str]) -> Result<Output> {
        let dir = self.dir.display().to_string();
        self.node.try_run(&[prefix, &[&self.node.program()], words, &["--dir", &dir]].concat())
    }

    /// Runs `init`, and returns the token. PostgreSQL is not sized, because the hosts share the machine's memory.
    pub(super) fn init(&self, options: &[&str]) -> Result<String> {
        let output = json(self.set_up(&[], &[&["init", "--no-sizing", "-o", "json"], options].concat())?)?;
        Ok(output["token"].as_str().context("no token")?.to_owned())
    }

    pub(super) fn join(&self, through: &Member, token: &str, options: &[&str]) -> Result<Output> {
        self.set_up(&[], &[&["join", &through.address(), "--token", token], options].concat())
    }

    /// Runs `primacy WORDS -c FILE`.
    pub(super) fn cli(&self, words: &[&str]) -> Result<Output> {
        self.node
            .try_run(&[&[self.node.program().as_str()], words, &["-c", &self.path("primacy.yml")]].concat())
    }

    pub(super) fn token(&self, options: &[&str]) -> Result<String> {
        wait_for("a token", TIMEOUT, || {
            let output = json(self.cli(&[&["token", "-o", "json"], options].concat())?)?;
            Ok(output["token"].as_str().map(str::to_owned))
        })
    }

    /// Replaces `old` in the configuration file.
    pub(super) fn edit(&self, old: &str, new: &str) -> Result<()> {
        let text = fs::read_to_string(self.path("primacy.yml"))?;
        ensure!(text.contains(old), "no {old:?} in the configuration");
        Ok(fs::write(self.path("primacy.yml"), text.replacen(old, new, 1))?)
    }

    /// Starts the agent, and waits until the health check `path` succeeds.
    pub(super) fn start(&mut self, path: &str) -> Result<()> {
        self.agent = Some(self.node.spawn(&[&self.node.program(), "agent", &self.path("primacy.yml")])?);
        self.wait_ok(path)
    }

    pub(crate) fn wait_ok(&self, path: &str) -> Result<()> {
        let passes = || Ok(self.curl(&[], path)? == "200");
        wait_until(&format!("{path} on {:?}", self.node), TIMEOUT, passes).with_context(|| self.log())
    }

    /// The status code of a REST request that verifies the server's certificate.
    pub(super) fn curl(&self, options: &[&str], path: &str) -> Result<String> {
        let (ca, url) = (self.path("tls/ca.crt"), format!("https://{}:8008{path}", self.address()));
        let fixed =
            ["curl", "-sS", "-m5", "--noproxy", "*", "-o/dev/null", "-w%{http_code}", "--cacert", &ca, &url];
        self.node.run(&[&fixed, options].concat())
    }

    /// Runs SQL on the primary.
    pub(super) fn sql(&self, statement: &str) -> Result<String> {
        let config = self.path("primacy.yml");
        self.node.run(&[&self.node.program(), "query", "-c", &config, "--command", statement, "--", "-Atq"])
    }

    pub(crate) fn wait_sql(&self, query: &str, expected: &str) -> Result<()> {
        wait_until(query, TIMEOUT, || {
            let result = self.sql(query)?;
            ensure!(result == expected, "it returns {result:?}");
            Ok(true)
        })
    }

    /// Runs `etcdctl` against this host's etcd, with or without the member's certificate.
    pub(super) fn etcdctl(&self, has_certificate: bool, words: &[&str]) -> Result<Output> {
        let mut options = vec![format!("--endpoints=https://{}:2379", self.address())];
        options.push(format!("--cacert={}", self.path("tls/ca.crt")));
        if has_certificate {
            options.push(format!("--cert={}", self.path("tls/member.crt")));
            options.push(format!("--key={}", self.path("tls/member.key")));
        }
        let options: Vec<&str> = options.iter().map(String::as_str).collect();
        self.node.try_run(&[&["etcdctl", "--command-timeout=2s"], &options[..], words].concat())
    }

    /// Waits until etcd has exactly `count` members, and all of them vote.
    pub(crate) fn wait_voters(&self, count: usize) -> Result<()> {
        wait_until("the etcd members vote", TIMEOUT, || {
            let list = self.etcdctl(true, &["member", "list"])?.checked()?;
            let votes = |line: &str| line.contains(", started,") && line.ends_with("false");
            ensure!(list.lines().count() == count && list.lines().all(votes), "{list}");
            Ok(true)
        })
    }

    pub(super) fn log(&self) -> String {
        self.agent.as_ref().map(Job::text).unwrap_or_default()
    }

    /// Stops the agent with SIGTERM, and then etcd.
    pub(super) fn stop(&mut self) -> Result<()> {
        self.node.sh("for p in /proc/[0-9]*; do grep -qzx agent $p/cmdline && kill ${p#/proc/}; done; :")?;
        self.agent.take().context("the agent is not running")?.wait(TIMEOUT)?.checked()?;
        self.cli(&["etcd", "stop"])?.checked().map(drop)
    }

    /// Kills all processes of the host.
    pub(super) fn crash(&mut self) -> Result<()> {
        self.node.crash()?;
        self.agent = None;
        Ok(())
    }
}
