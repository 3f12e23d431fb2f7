//! A release of the Helm chart, named `shop`, in a namespace that enforces the restricted pod security profile.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::hosts::{Hosts, TIMEOUT};
use super::workload::{HBA_LINE, SETUP, Workload};
use crate::lab::shell::{retry, wait_until};
use crate::network::Host;

/// The chart, relative to the repository.
pub(super) const CHART: &str = "agent/packaging/helm/primacy";

/// Operates the release in one namespace.
pub(super) struct Release<'a>(pub &'a Hosts, pub &'a str);

impl<'a> Release<'a> {
    /// Like [`Hosts::sh`], with kubectl and Helm in this namespace.
    pub(super) fn sh(&self, script: &str) -> Result<String> {
        self.0.sh(&format!(
            "export HELM_NAMESPACE={}; kubectl() {{ command kubectl -n $HELM_NAMESPACE \"$@\"; }}\n{script}",
            self.1
        ))
    }

    /// Creates the namespace, and volumes for it.
    pub(super) fn create_namespace(&self) -> Result<()> {
        self.0.add_volumes()?;
        self.sh(&format!(
            "kubectl get namespace {0} || kubectl create namespace {0}
             kubectl label --overwrite namespace {0} pod-security.kubernetes.io/enforce=restricted",
            self.1
        ))
        .map(drop)
    }

    /// Returns when the pods are gone. The other objects can stay for half of the pods' grace period.
    pub(super) fn delete_namespace(&self) -> Result<()> {
        self.sh(&format!("kubectl delete --wait=false namespace {}", self.1))?;
        wait_until("the pods are gone", TIMEOUT, || Ok(self.sh("kubectl get pods -o name")?.is_empty()))
    }

    /// Deletes pods, and waits until they are gone. kubectl's own wait can hang if a StatefulSet reuses the name at once
    /// (kubernetes/kubernetes#135562).
    pub(super) fn delete_pods(&self, selection: &str) -> Result<()> {
        let old =
            self.sh(&format!("kubectl get pods {selection} --no-headers -o custom-columns=:metadata.uid"))?;
        self.sh(&format!("kubectl delete pods --wait=false {selection}"))?;
        wait_until("the deleted pods are gone", 2 * TIMEOUT, || {
            let current = self.sh("kubectl get pods -o 'jsonpath={.items[*].metadata.uid}'")?;
            Ok(!old.split_whitespace().any(|uid| current.contains(uid)))
        })
    }

    /// Fails unless Helm refuses the command with this text in its error.
    pub(super) fn refuses(&self, command: &str, options: &str, text: &str) -> Result<()> {
        let error = self.helm(command, options).err().with_context(|| format!("Helm accepts {options}"))?;
        ensure!(error.to_string().split_once("Error: ").is_some_and(|(_, it)| it.contains(text)), "{error}");
        Ok(())
    }

    /// Runs a statement as the application, with the URI in its Secret. The lab has no DNS, so it passes the Service's address.
    pub(super) fn application_sql(&self, statement: &str) -> Result<String> {
        self.sh(&format!(
            "PGHOSTADDR={} '{}/psql' -XAtqc \"{statement}\" \"$(kubectl get secret shop-connection -o 'jsonpath={{.data.uri}}' | base64 -d)\"",
            self.address("shop")?,
            crate::system::postgres::packaged_bin_dir()?.display()
        ))
    }

    /// Waits until the Job of `updateStrategy: StandbysFirst` has replaced all pods.
    pub(super) fn wait_updated(&self) -> Result<()> {
        self.sh(
            "kubectl wait --for=condition=Complete --timeout=200s job -l app.kubernetes.io/instance=shop",
        )?;
        self.wait_healthy(3)
    }

    /// Runs `helm install` or `helm upgrade` with the defaults, except for the image, the update strategy, the clients' access and further `options`.
    pub(super) fn helm(&self, command: &str, options: &str) -> Result<String> {
        let rules = json!(["local all all peer", HBA_LINE, "hostssl all all all scram-sha-256"]);
        self.sh(&format!(
            "helm {command} shop {CHART} --set image.repository=localhost/primacy,image.tag=1,updateStrategy=RollingUpdate \
             --set-json 'configuration.bootstrap.dcs.postgresql.pg_hba={rules}' {options}"
        ))
    }

    pub(super) fn install(&self) -> Result<()> {
        self.create_namespace()?;
        self.helm("install", "")?;
        self.prepare_workload()
    }

    /// Waits for a new cluster, and creates the database of the [`Workload`].
    pub(super) fn prepare_workload(&self) -> Result<()> {
        self.wait_healthy(3)?;
        self.exec(&self.primary()?, &format!("psql {SETUP}")).map(drop)
    }

    /// Runs a command line in a pod.
    pub(super) fn exec(&self, pod: &str, line: &str) -> Result<String> {
        self.sh(&format!("kubectl exec {pod} -- {line}"))
    }

    pub(super) fn get(&self, object: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.sh(&format!("kubectl get {object} -o json"))?)?)
    }

    /// The names of the pods with this value of the role label.
    pub(super) fn labelled(&self, role: &str) -> Result<Vec<String>> {
        let names =
            self.sh(&format!("kubectl get pods -l role={role} -o 'jsonpath={{.items[*].metadata.name}}'"))?;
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
        let node = self.sh(&format!("kubectl get pod {pod} -o 'jsonpath={{.spec.nodeName}}'"))?;
        Ok(Host(node.trim_start_matches("node").parse()?))
    }

    /// Waits until the cluster has this many `members`, all of them ready, labelled and in the quorum.
    pub(super) fn wait_healthy(&self, members: usize) -> Result<()> {
        let query = "psql -XAtc \"select count(*) from pg_stat_replication where sync_state = 'quorum'\"";
        retry("the cluster is healthy", TIMEOUT, || {
            let set = self.get("statefulset shop")?;
            let is_complete = ["replicas", "updatedReplicas", "availableReplicas"]
                .iter()
                .all(|key| set["status"][key] == members);
            ensure!(
                is_complete && set["status"]["observedGeneration"] == set["metadata"]["generation"],
                "{}",
                set["status"]
            );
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
        self.sh(&format!("kubectl get service {service} -o 'jsonpath={{.spec.clusterIP}}'"))
    }

    pub(super) fn workload(&self) -> Result<Workload<'a>> {
        Workload::start(self.0, &self.address("shop")?)
    }

    /// Waits until the agent of `pod` has logged `text`.
    pub(super) fn wait_logged(&self, pod: &str, text: &str) -> Result<()> {
        retry(&format!("{pod} logs {text:?}"), TIMEOUT, || {
            ensure!(self.sh(&format!("kubectl logs {pod}"))?.contains(text));
            Ok(())
        })
    }
}
