//! A cluster that `primacy init` and `primacy join` have created, with managed etcd, TLS, backups and a client.
//!
//! A member's `--dir` is its home directory, so the manual's paths are `data`, `data.run`, `etcd`, `tls` and `primacy.yml` there.
//! The cluster's name is `main`. [`Node::start`], [`Node::stop`] and [`Node::cli`] stand for `systemctl start primacy`,
//! `systemctl stop primacy` and `primacy`.

use std::cell::RefCell;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::ledger::{self, Ledger, Rows};
use crate::cluster::{Cluster, Node, TIMEOUT};
use crate::lab::backup::{Archive, Tool};
use crate::lab::shell::{Output, wait_for, wait_until};
use crate::system::postgres;

/// The cluster's surroundings. Its members are [`Node`]s.
pub(crate) struct Deployment {
    pub ledger: Ledger,
    pub archive: Archive,
    /// The label of the last base backup.
    backup: RefCell<String>,
}

impl Deployment {
    /// Creates a cluster of `N` members with archiving, takes a base backup, and commits some rows. The first member leads.
    pub(crate) fn start<const N: usize>(cluster: &Cluster) -> Result<(Deployment, [Node; N])> {
        Deployment::start_with_etcd(cluster, None)
    }

    /// Like [`Deployment::start`], with the address of an `external` etcd instead of managed etcd.
    pub(crate) fn start_with_etcd<const N: usize>(
        cluster: &Cluster,
        external: Option<&str>,
    ) -> Result<(Deployment, [Node; N])> {
        let nodes = cluster.nodes::<N>();
        // Debian 12's pgBackRest rejects later versions.
        let tool = if postgres::major()? <= 15 { Tool::PgBackRest } else { Tool::Cp };
        let archive = Archive::create(&cluster.lab().name, tool)?;
        init(&nodes[0], &external.map_or(Vec::new(), |address| vec!["--etcd", address]))?.checked()?;
        nodes[0].configure(json!({"bootstrap": {"dcs": {"postgresql": archive.settings()}}}));
        nodes[0].start()?;
        nodes[0].wait_ok("/primary")?;
        archive.initialize(&nodes[0])?;
        let ledger = Ledger::create(cluster.client(), &nodes[0])?;
        for node in &nodes[1..] {
            join(node, &nodes[0], &[])?.checked()?;
            node.start()?;
            node.wait_ok("/replica")?;
        }
        if external.is_none() {
            // Two hosts have one voter.
            wait_voters(&nodes[0], if N == 2 { 1 } else { N })?;
        }
        ensure!(cluster.wait_healthy()? == nodes[0], "the cluster failed over while it was starting");
        let deployment = Deployment { ledger, archive, backup: RefCell::default() };
        deployment.take_backup(&nodes[0])?;
        deployment.ledger.write(&nodes[0])?;
        Ok((deployment, nodes))
    }

    /// Takes a base backup, which [`Deployment::check`] restores from now on, and returns its label.
    pub(crate) fn take_backup(&self, primary: &Node) -> Result<String> {
        wait_archiving(primary)?;
        self.backup.replace(self.archive.backup(primary)?);
        Ok(self.last_backup())
    }

    /// The label of the last base backup.
    pub(crate) fn last_backup(&self) -> String {
        self.backup.borrow().clone()
    }

    /// Checks that the cluster accepts writes, and that all `members` and a default restore have identical data. Of the
    /// acknowledged rows, exactly those in `lost` must be missing. Stop the client first.
    pub(crate) fn check(&self, members: &[&Node], lost: &Rows) -> Result<()> {
        let primary = self.check_members(members, lost)?;
        self.archive.flush(&primary, TIMEOUT)?;
        wait_until("no WAL is waiting for the archive", TIMEOUT, || {
            let status = primary.get("/patroni")?.body["archive"].take();
            ensure!(status["pending_files"] == 0, "{status}");
            Ok(true)
        })?;
        let (restored, expected) = (self.archive.restore(&self.last_backup())?, ledger::rows(&primary)?);
        let found = ledger::rows(&restored)?;
        restored.sh("pg_ctl stop -m immediate")?;
        ensure!(found == expected, "a default restore differs: {}", difference(&found, &expected));
        Ok(())
    }

    /// Like [`Deployment::check`], without the restore. Returns the primary.
    pub(crate) fn check_members(&self, members: &[&Node], lost: &Rows) -> Result<Node> {
        let primary = wait_for("one primary that commits", TIMEOUT, || {
            let primaries: Vec<_> = members.iter().filter(|node| node.is_ok("/primary")).collect();
            let [primary] = primaries[..] else { anyhow::bail!("the primaries are {primaries:?}") };
            self.ledger.write(primary)?;
            Ok(Some((*primary).clone()))
        })?;
        let missing = self.ledger.missing(&primary)?;
        ensure!(
            missing == *lost,
            "{primary:?} lacks {} acknowledged rows, of which {} were not expected to be lost; expected {}",
            missing.len(),
            (&missing - lost).len(),
            lost.len()
        );
        for member in members {
            wait_until(&format!("{member:?} has the data of {primary:?}"), TIMEOUT, || {
                let (found, expected) = (ledger::rows(member)?, ledger::rows(&primary)?);
                ensure!(found == expected, "{}", difference(&found, &expected));
                Ok(true)
            })?;
        }
        Ok(primary)
    }
}

fn difference(found: &Rows, expected: &Rows) -> String {
    let (missing, extra) = ((expected - found).len(), (found - expected).len());
    format!("{missing} of {} rows are missing, and {extra} are extra", expected.len())
}

/// Runs `primacy init`. The agent is not started, so the file can still be changed with [`Node::configure`].
pub(crate) fn init(node: &Node, options: &[&str]) -> Result<Output> {
    set_up(node, &[&["init"], options].concat())
}

/// Runs `primacy token` on `member`, and `primacy join` on `node`. The agent is not started.
pub(crate) fn join(node: &Node, member: &Node, options: &[&str]) -> Result<Output> {
    set_up(node, &[&["join", &member.host.address(), "--token", &token(member)?], options].concat())
}

/// Runs `primacy token`.
pub(crate) fn token(member: &Node) -> Result<String> {
    wait_for("a token", TIMEOUT, || {
        let output = member.cli(&["token", "-o", "json"])?.checked()?;
        let object: Value = serde_json::from_str(&output[output.find('{').context("no JSON")?..])?;
        Ok(object["token"].as_str().map(str::to_owned))
    })
}

/// Runs `primacy WORDS --dir HOME`, and uses the file that it writes.
pub(crate) fn set_up(node: &Node, words: &[&str]) -> Result<Output> {
    let home = node.home().display().to_string();
    let output = node.try_run(&[&[node.program().as_str()], words, &["--dir", &home]].concat())?;
    if output.success {
        node.use_generated_config()?;
    }
    Ok(output)
}

/// Runs `etcdctl` against the node's managed etcd member, with the node's certificate.
pub(crate) fn etcdctl(node: &Node, words: &[&str]) -> Result<Output> {
    let endpoint = format!("--endpoints=https://{}:2379", node.host.address());
    let fixed =
        ["etcdctl", &endpoint, "--cacert=tls/ca.crt", "--cert=tls/member.crt", "--key=tls/member.key"];
    node.try_run(&[&fixed, words].concat())
}

/// Waits until managed etcd has exactly `count` voters.
pub(crate) fn wait_voters(node: &Node, count: usize) -> Result<()> {
    wait_until(&format!("etcd has {count} voters"), TIMEOUT, || {
        let list = etcdctl(node, &["member", "list"])?.checked()?;
        let votes = |line: &&str| line.contains(", started,") && line.ends_with("false");
        ensure!(list.lines().filter(votes).count() == count, "{list}");
        Ok(true)
    })
}

/// Checks that a command has failed with a message that contains `expected`.
pub(crate) fn refused(output: Output, expected: &str) -> Result<()> {
    ensure!(
        !output.success && output.text.contains(expected),
        "expected a refusal with {expected:?}, but the command {}: {}",
        if output.success { "succeeded" } else { "failed otherwise" },
        output.text
    );
    Ok(())
}

/// Waits until a new primary has archived its history files, which it does before any WAL.
pub(crate) fn wait_archiving(primary: &Node) -> Result<()> {
    wait_until("archiving is not suspended", TIMEOUT, || Ok(!primary.sql("SHOW archive_command")?.is_empty()))
}

/// Runs `sudo primacy WORDS`.
pub(crate) fn as_root(cluster: &Cluster, node: &Node, words: &[&str]) -> Result<Output> {
    let namespace = format!("--net={}", cluster.lab().namespace(node.host)?.display());
    let output = Command::new("nsenter")
        .args([namespace, node.program()])
        .args(words)
        .args(["-c", &node.config_file()])
        .output()?;
    Ok(Output {
        success: output.status.success(),
        text: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

/// A live upgrade to the tested agent, or a live downgrade to `executable`.
pub(crate) fn replace_agent(node: &Node, executable: Option<&std::path::Path>) -> Result<()> {
    let before = node.processes()?;
    executable.map_or_else(|| node.install_tested_agent(), |it| node.install_agent(it))?;
    let output = node.cli(&["upgrade"])?.checked()?;
    let after = node.processes()?;
    ensure!(!output.contains("nothing to upgrade"), "{output}");
    ensure!((before.postmaster, before.etcd) == (after.postmaster, after.etcd), "a server was restarted");
    Ok(())
}
