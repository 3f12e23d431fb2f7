//! Compares the outages of a switchover and after the isolation of the primary's node with Patroni's, in the same Kubernetes.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::faults;
use super::hosts::{Hosts, TIMEOUT};
use super::release::Release;
use super::workload::{HBA_LINE, SETUP, Workload};
use crate::lab::shell::{retry, wait_until};
use crate::network::Host;
use crate::patroni::install::python_tools;

const ISOLATIONS: usize = 3;

const SWITCHOVERS: usize = 5;

/// The time for the cluster to become idle before a switchover, and for the switchover before the API is polled.
const PAUSE: Duration = Duration::from_secs(4);

/// The outages of several runs, in seconds.
pub(super) struct Times(Vec<f64>);

impl Times {
    fn of(runs: usize, run: impl Fn() -> Result<f64>) -> Result<Times> {
        let mut seconds = (0..runs).map(|_| run()).collect::<Result<Vec<_>>>()?;
        seconds.sort_by(f64::total_cmp);
        Ok(Times(seconds))
    }

    fn median(&self) -> f64 {
        self.0[self.0.len() / 2]
    }
}

impl std::fmt::Display for Times {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.2} s ({:.2} to {:.2})", self.median(), self.0[0], self.0[self.0.len() - 1])
    }
}

/// The outage of the switchover that the script `request` starts, on an otherwise idle machine.
fn switch_over(hosts: &Hosts, service: &str, request: &str) -> Result<f64> {
    let workload = Workload::probe(hosts, service)?;
    sleep(PAUSE);
    hosts.sh(request)?;
    sleep(PAUSE);
    Ok(workload.finish()?.outage)
}

pub(super) fn switchovers(release: &Release) -> Result<Times> {
    Times::of(SWITCHOVERS, || {
        release.wait_healthy(3)?;
        switch_over(release.0, &release.address("shop")?, "kubectl exec shop-0 -- primacy switchover --force")
    })
}

const KUBECTL: &str = "kubectl -n patroni";

/// Patroni with its shortest `ttl` and `loop_wait`, quorum commit, and the Endpoints object that gives it its fastest routing.
fn patroni_objects() -> Vec<Value> {
    let labels = json!({"application": "patroni", "cluster-name": "patroni"});
    let login = json!({"username": "postgres", "password": "lab"});
    let rules = ["local all all trust", HBA_LINE, "host all all all md5", "host replication all all md5"];
    let dynamic = json!({
        "ttl": 20, "loop_wait": 1, "retry_timeout": 3, "synchronous_mode": "quorum", "postgresql": {"use_pg_rewind": true},
    });
    let configuration = json!({
        "scope": "patroni",
        "name": "$(POD)",
        "kubernetes": {"namespace": "patroni", "labels": {"application": "patroni"}, "use_endpoints": true, "pod_ip": "$(IP)"},
        "restapi": {"listen": "0.0.0.0:8008", "connect_address": "$(IP):8008"},
        "bootstrap": {"dcs": dynamic, "initdb": ["data-checksums"]},
        "postgresql": {
            "listen": "0.0.0.0:5432", "connect_address": "$(IP):5432", "data_dir": "/data/main", "pgpass": "/data/pgpass",
            "pg_hba": rules, "authentication": {"superuser": login, "replication": login},
        },
    });
    let field =
        |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let container = json!({
        "name": "patroni",
        "image": "localhost/patroni:1",
        "command": ["python3", "/tools/bin/patroni"],
        "env": [
            field("POD", "metadata.name"),
            field("IP", "status.podIP"),
            {"name": "PYTHONPATH", "value": "/tools"},
            {"name": "TMPDIR", "value": "/data"},
            {"name": "PATRONI_CONFIGURATION", "value": configuration.to_string()},
        ],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}, {"name": "sockets", "mountPath": "/var/run/postgresql"}],
    });
    let apart = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": labels}});
    let pod = json!({
        "containers": [container],
        "securityContext": {"runAsUser": 999, "runAsGroup": 999},
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [apart]}},
        "volumes": [{"name": "data", "emptyDir": {}}, {"name": "sockets", "emptyDir": {}}],
    });
    let (metadata, rbac) = (json!({"name": "patroni", "namespace": "patroni"}), "rbac.authorization.k8s.io");
    let template = json!({"metadata": {"labels": labels}, "spec": pod});
    vec![
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "patroni"}}),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 5432}]}}),
        json!({
            "apiVersion": format!("{rbac}/v1"), "kind": "RoleBinding", "metadata": metadata,
            "roleRef": {"apiGroup": rbac, "kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"kind": "ServiceAccount", "name": "default", "namespace": "patroni"}],
        }),
        json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata,
            "spec": {"replicas": 3, "podManagementPolicy": "Parallel", "selector": {"matchLabels": labels}, "template": template},
        }),
    ]
}

fn patroni_leader(hosts: &Hosts) -> Result<String> {
    hosts.sh(&format!("{KUBECTL} get endpoints patroni -o 'jsonpath={{.metadata.annotations.leader}}'"))
}

/// Returns the leader once both standbys are in its quorum.
fn wait_for_patroni(hosts: &Hosts) -> Result<String> {
    let query = "psql -XAtc \"select count(*) from pg_stat_replication where sync_state = 'quorum'\"";
    retry("Patroni's cluster is healthy", TIMEOUT, || {
        let leader = patroni_leader(hosts)?;
        ensure!(hosts.sh(&format!("{KUBECTL} exec {leader} -- {query}"))? == "2");
        Ok(leader)
    })
}

/// The times of the switchovers and of the isolations.
fn patroni_outages(hosts: &Hosts) -> Result<[Times; 2]> {
    let python = hosts.sh("realpath /usr/bin/python3")?;
    let library = python.replace("/bin/", "/lib/");
    let tools = format!("{}=/tools", python_tools()?.display());
    hosts.load_postgres_image("patroni:1", &[format!("{python}=/usr/bin/python3"), library, tools])?;
    hosts.apply(&patroni_objects())?;
    hosts.sh(&format!("{KUBECTL} exec {} -- psql {SETUP}", wait_for_patroni(hosts)?))?;
    let service = hosts.sh(&format!("{KUBECTL} get service patroni -o 'jsonpath={{.spec.clusterIP}}'"))?;
    let switchover = || {
        let leader = wait_for_patroni(hosts)?;
        let address = hosts.sh(&format!("{KUBECTL} get pod {leader} -o 'jsonpath={{.status.podIP}}'"))?;
        let request =
            format!("curl -sS --fail http://{address}:8008/switchover -d '{}'", json!({"leader": leader}));
        switch_over(hosts, &service, &request)
    };
    let isolation = || {
        let (leader, workload) = (wait_for_patroni(hosts)?, Workload::start(hosts, &service)?);
        let node = hosts.sh(&format!("{KUBECTL} get pod {leader} -o 'jsonpath={{.spec.nodeName}}'"))?;
        let node = Host(node.trim_start_matches("node").parse()?);
        hosts.isolate(node)?;
        workload.wait_for_commits()?;
        wait_until("Patroni has another leader", TIMEOUT, || Ok(patroni_leader(hosts)? != leader))?;
        hosts.heal(node)?;
        Ok(workload.finish()?.outage)
    };
    Ok([Times::of(SWITCHOVERS, switchover)?, Times::of(ISOLATIONS, isolation)?])
}

/// Only one of the two clusters runs at a time.
pub(super) fn run(release: &Release) -> Result<String> {
    let ours = [switchovers(release)?, Times::of(ISOLATIONS, || Ok(faults::isolation(release)?.outage))?];
    release.helm("upgrade", "--set replicas=0")?;
    release.0.sh("kubectl wait --for=delete --timeout=120s pods --all")?;
    let theirs = patroni_outages(release.0)?;
    release.0.sh("kubectl delete namespace patroni")?;
    release.helm("upgrade", "")?;
    let [switchover, isolation] = [0, 1].map(|index| {
        let (ours, theirs) = (&ours[index], &theirs[index]);
        format!("Primacy {ours}, Patroni {theirs}: {:.1} times as fast", theirs.median() / ours.median())
    });
    Ok(format!("switchover: {switchover}; isolation: {isolation}"))
}
