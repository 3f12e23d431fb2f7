//! Observes a cluster that `primacy init` has set up on the hosts.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::hosts::{Host, Hosts, TIMEOUT};
use crate::lab::shell::wait_for;

/// One cluster on the hosts.
pub(super) struct Cluster {
    pub(super) scope: &'static str,
    pub(super) unit: &'static str,
    pub(super) config: &'static str,
    pub(super) rest_port: u16,
}

/// The cluster that the defaults give.
pub(super) const MAIN: Cluster =
    Cluster { scope: "main", unit: "primacy", config: "/etc/primacy/primacy.yml", rest_port: 8008 };

/// A second cluster on the same hosts, which needs [`SECOND_PORTS`].
pub(super) const SECOND: Cluster =
    Cluster { scope: "second", unit: "primacy@second", config: "/etc/primacy/second.yml", rest_port: 8009 };
pub(super) const SECOND_PORTS: &str = "--port 5433 --rest-port 8009 --etcd-port 2381 --etcd-peer-port 2382";

/// The PIDs of a member's processes, as its host sees them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Processes {
    pub(super) agent: u32,
    pub(super) guard: u32,
    pub(super) postmaster: u32,
    pub(super) etcd: u32,
}

impl Cluster {
    /// The member's answer to `GET /patroni`.
    pub(super) fn status(&self, host: &Host) -> Result<Value> {
        let (Cluster { scope, rest_port, .. }, address) = (self, &host.address);
        let request = format!(
            "curl -sS --max-time 5 --cacert /var/lib/primacy/{scope}/tls/ca.crt https://{address}:{rest_port}/patroni"
        );
        Ok(serde_json::from_str(&host.sh(&request)?)?)
    }

    /// Waits until one of the three hosts is the primary and the others stream from it, and returns the primary.
    pub(super) fn wait_streaming<'a>(&self, hosts: &'a Hosts) -> Result<&'a Host> {
        self.wait_streaming_among(&hosts.all.each_ref())
    }

    /// Like [`Cluster::wait_streaming`], for some of the hosts. At least one standby must acknowledge commits.
    pub(super) fn wait_streaming_among<'a>(&self, hosts: &[&'a Host]) -> Result<&'a Host> {
        wait_for(&format!("the cluster {} streams", self.scope), TIMEOUT, || {
            let statuses = hosts.iter().map(|host| self.status(host)).collect::<Result<Vec<_>>>()?;
            let primary =
                statuses.iter().position(|status| status["role"] == "primary").context("no primary")?;
            let streams = |status: &&Value| {
                status["replication_state"] == "streaming"
                    && status["timeline"] == statuses[primary]["timeline"]
            };
            ensure!(statuses.iter().filter(streams).count() == hosts.len() - 1, "{statuses:?}");
            // A sole standby, which must acknowledge every commit, reports itself as synchronous.
            let acknowledges =
                |status: &Value| status["quorum_standby"] == true || status["sync_standby"] == true;
            ensure!(statuses.iter().any(acknowledges), "no standby acknowledges commits");
            Ok(Some(hosts[primary]))
        })
    }

    pub(super) fn processes(&self, host: &Host) -> Result<Processes> {
        let Cluster { scope, unit, .. } = self;
        let text = host.sh(&format!(
            "systemctl show --property=MainPID --value {unit}
            postmaster=$(head -n 1 /var/lib/primacy/{scope}/data/postmaster.pid)
            ps -o ppid= -p $postmaster
            echo $postmaster
            pgrep --exact etcd --cgroup $(systemctl show --property=ControlGroup --value {unit})"
        ))?;
        match text.split_whitespace().map(str::parse).collect::<Result<Vec<u32>, _>>()?[..] {
            [agent, guard, postmaster, etcd] => Ok(Processes { agent, guard, postmaster, etcd }),
            _ => anyhow::bail!("expected one agent, guard, postmaster and etcd on {}: {text}", host.name),
        }
    }

    /// Runs SQL without single quotes on the primary, as the superuser.
    pub(super) fn sql(&self, host: &Host, statement: &str) -> Result<String> {
        host.sh(&format!("primacy query -c {} --command '{statement}' -- -XAtq", self.config))
    }
}
