//! A release of the Helm chart, named `shop`, in a namespace that enforces the restricted pod security profile.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::hosts::{Hosts, TIMEOUT};
use super::workload::{HBA_LINE, SETUP, Workload};
use crate::lab::shell::retry;
use crate::network::Host;

/// Operates the release. All its objects are in the namespace `default`.
pub(super) struct Release<'a>(pub &'a Hosts);

impl<'a> Release<'a> {
    /// Runs `helm install` or `helm upgrade` with the defaults, except for the image, the clients' access and further `options`.
    pub(super) fn helm(&self, command: &str, options: &str) -> Result<String> {
        let rules = json!(["local all all peer", HBA_LINE, "hostssl all all all scram-sha-256"]);
        self.0.sh(&format!(
            "helm {command} shop agent/packaging/helm/primacy --set image.repository=localhost/primacy,image.tag=1 \
             --set-json 'configuration.bootstrap.dcs.postgresql.pg_hba={rules}' {options}"
        ))
    }

    pub(super) fn install(&self) -> Result<()> {
        self.0.sh(
            "kubectl label --overwrite namespace default pod-security.kubernetes.io/enforce=restricted",
        )?;
        self.helm("install", "")?;
        self.wait_healthy(3)?;
        self.exec(&self.primary()?, &format!("psql {SETUP}")).map(drop)
    }

    /// Runs a command line in a pod.
    pub(super) fn exec(&self, pod: &str, line: &str) -> Result<String> {
        self.0.sh(&format!("kubectl exec {pod} -- {line}"))
    }

    pub(super) fn get(&self, object: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.0.sh(&format!("kubectl get {object} -o json"))?)?)
    }

    /// The names of the pods with this value of the role label.
    pub(super) fn labelled(&self, role: &str) -> Result<Vec<String>> {
        let names = self
            .0
            .sh(&format!("kubectl get pods -l role={role} -o 'jsonpath={{.items[*].metadata.name}}'"))?;
        Ok(names.split_whitespace().map(str::to_owned).collect())
    }

    /// The pod that the Service leads to, which must be the only one with the primary's label.
    pub(super) fn primary(&self) -> Result<String> {
        let slice = self.get("endpointslice shop-primary")?;
        let name =
            slice["endpoints"][0]["targetRef"]["name"].as_str().context("the Service has no endpoint")?;
        let labelled = self.labelled("primary")?;
        ensure!(
            labelled == [name],
            "the Service leads to {name}, but {labelled:?} are labelled as the primary"
        );
        Ok(name.to_owned())
    }

    pub(super) fn node_of(&self, pod: &str) -> Result<Host> {
        let node = self.0.sh(&format!("kubectl get pod {pod} -o 'jsonpath={{.spec.nodeName}}'"))?;
        Ok(Host(node.trim_start_matches("node").parse()?))
    }

    /// Waits until the cluster has this many `members`, all of them ready, labelled and in the quorum.
    pub(super) fn wait_healthy(&self, members: usize) -> Result<()> {
        let query = "psql -XAtc \"select count(*) from pg_stat_replication where sync_state = 'quorum'\"";
        retry("the cluster is healthy", TIMEOUT, || {
            self.0.sh("kubectl rollout status --timeout=5s statefulset/shop")?;
            ensure!(self.labelled("replica")?.len() == members - 1, "a standby has no label");
            ensure!(
                self.exec(&self.primary()?, query)? == (members - 1).to_string(),
                "a standby is not synchronous"
            );
            Ok(())
        })
    }

    /// The address of a Service.
    pub(super) fn address(&self, service: &str) -> Result<String> {
        self.0.sh(&format!("kubectl get service {service} -o 'jsonpath={{.spec.clusterIP}}'"))
    }

    pub(super) fn workload(&self) -> Result<Workload<'a>> {
        Workload::start(self.0, &self.address("shop")?)
    }

    /// Waits until the agent of `pod` has logged `text`.
    pub(super) fn wait_logged(&self, pod: &str, text: &str) -> Result<()> {
        retry(&format!("{pod} logs {text:?}"), TIMEOUT, || {
            ensure!(self.0.sh(&format!("kubectl logs {pod}"))?.contains(text));
            Ok(())
        })
    }
}
