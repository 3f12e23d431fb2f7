//! Runs Patroni on the nodes, with the configuration files of their agents.

use anyhow::{Result, ensure};
use serde_json::json;

use super::load::query;
use crate::cases::harness::{Cluster, Job, Node, TIMEOUT, wait_until};
use crate::patroni::ctl::PYTHON;
use crate::patroni::install::Installation;

const DAEMON: &str =
    "import os; open('patroni.pid', 'w').write(str(os.getpid())); from patroni.__main__ import main; main()";

/// Patroni, installed in a lab.
pub(super) struct Patroni {
    installation: Installation,
    running: Vec<(Node, Job)>,
}

impl Patroni {
    /// Installs Patroni where the user postgres can read it, and shortens its intervals.
    pub(super) fn install(cluster: &Cluster) -> Result<Patroni> {
        cluster.dcs(json!({ "ttl": 30, "loop_wait": 1, "retry_timeout": 10 }));
        Ok(Patroni { installation: Installation::copy_into(cluster.lab())?, running: Vec::new() })
    }

    /// Starts Patroni on the nodes, and waits until the others stream from the first.
    pub(super) fn start(&mut self, nodes: &[&Node]) -> Result<()> {
        for (index, node) in nodes.iter().enumerate() {
            let job = node.spawn(&[
                "env",
                &self.installation.environment(),
                PYTHON,
                "-c",
                DAEMON,
                &node.config_file(),
            ])?;
            self.running.push(((*node).clone(), job));
            if index == 0 {
                self.explain(node.wait_ok("/primary"))?;
            }
        }
        self.wait_for_standbys(nodes[0], &nodes[1..])
    }

    /// Waits until `standbys` stream from `leader`, and Patroni knows that.
    pub(super) fn wait_for_standbys(&self, leader: &Node, standbys: &[&Node]) -> Result<()> {
        self.explain(wait_until("the standbys stream under Patroni", TIMEOUT, || {
            let members = leader.get("/cluster")?.body["members"].take();
            let listed =
                members.as_array().into_iter().flatten().filter(|member| member["state"] == "streaming");
            let streaming =
                query(leader, "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")?;
            Ok(leader.is_ok("/primary")
                && listed.count() == standbys.len()
                && streaming == standbys.len().to_string())
        }))
    }

    /// Runs `patronictl`.
    pub(super) fn ctl(&self, node: &Node, args: &str) -> Result<()> {
        let output = self.explain(self.installation.ctl(node, args))?;
        ensure!(output.contains("Success"), "patronictl {args}: {output}");
        Ok(())
    }

    /// Runs `patronictl edit-config`, which writes to the store itself.
    pub(crate) fn edit_config(&self, node: &Node, args: &str) -> Result<()> {
        self.installation.ctl(node, &format!("edit-config --force --quiet {args}")).map(drop)
    }

    /// Stops Patroni on one node as its service does, with SIGTERM to the main process.
    pub(super) fn stop(&mut self, node: &Node) -> Result<()> {
        for (_, job) in self.running.extract_if(.., |(other, _)| other == node) {
            node.sh("kill $(cat patroni.pid)")?;
            job.wait(TIMEOUT)?;
        }
        Ok(())
    }

    /// Pauses the cluster, and stops Patroni everywhere.
    pub(crate) fn pause_and_stop(&mut self, nodes: &[&Node]) -> Result<()> {
        self.ctl(nodes[0], "pause --wait")?;
        nodes.iter().try_for_each(|node| self.stop(node))
    }

    /// Adds the end of each Patroni's output to an error.
    fn explain<T>(&self, result: Result<T>) -> Result<T> {
        result.map_err(|error| {
            let tail = |(node, job): &(Node, Job)| {
                let text = job.text();
                let lines = text.lines().skip(text.lines().count().saturating_sub(12));
                lines.map(|line| format!("\n  {node:?}: {line}")).collect::<String>()
            };
            anyhow::anyhow!("{error:#}{}", self.running.iter().map(tail).collect::<String>())
        })
    }
}
