//! What a platform's rules and its monitoring require of the chart.

use anyhow::{Result, ensure};

use super::hosts::TIMEOUT;
use super::lifecycle::{Bucket, wait_for_backup};
use super::release::Release;
use crate::lab::shell::{retry, wait_until};

/// The nodes' zones become the members' sites. A member that cannot read its node starts without a site, and gets it later.
pub(super) fn zones(release: &Release) -> Result<String> {
    const LABEL: &str = "topology.kubernetes.io/zone";
    release.create_namespace()?;
    release.sh(&format!("kubectl label --overwrite node node1 node2 {LABEL}=east; kubectl label --overwrite node node3 {LABEL}=west"))?;
    release.helm("install", "--set sites.enabled=true")?;
    let diagnosis = |expected: &str, count: usize| {
        retry(&format!("doctor reports {expected:?}"), TIMEOUT, || {
            let report = release.exec("shop-0", "primacy doctor --verbose || true")?;
            ensure!(report.matches(expected).count() == count, "{report}");
            Ok(())
        })
    };
    diagnosis("the cluster survives the loss", 2)?;
    let binding = format!("clusterrolebinding primacy:{}:shop", release.1);
    release.sh(&format!("kubectl delete {binding}"))?;
    release.delete_pods("shop-2")?;
    diagnosis("it has no site", 1)?;
    release.helm("upgrade", "--set sites.enabled=true")?;
    diagnosis("it has no site", 0)?;
    diagnosis("the cluster survives the loss", 2)?;
    release.sh(&format!("helm uninstall shop; kubectl label node --all {LABEL}-"))?;
    release.delete_namespace()?;
    Ok("the members took their sites from the nodes".to_owned())
}

/// The built-in role `admin` installs the chart with an arbitrary user ID. In the end, the claims are deleted in order to start afresh.
pub(super) fn restricted(release: &Release) -> Result<String> {
    let bucket = Bucket::start(release.0)?;
    release.create_namespace()?;
    bucket.create_secret(release)?;
    release.sh("kubectl create rolebinding team --clusterrole admin --user team")?;
    let values = format!(
        "--kube-as-user team {} --set configuration.kubernetes.use_endpoints=false,openshift=true,podLabels.team=a \
         --set podSecurityContext.runAsUser=1000670000,podSecurityContext.fsGroup=1000670000",
        bucket.values()
    );
    release.helm("install", &values)?;
    retry("the application connects", TIMEOUT, || {
        release.application_sql("CREATE TABLE orders AS SELECT 1 AS id")
    })?;
    wait_for_backup(release, "shop")?;
    let former = release.labelled("primary")?;
    retry("a switchover", TIMEOUT, || release.exec("shop-0", "primacy switchover --force"))?;
    retry("the Service follows", TIMEOUT, || release.application_sql("INSERT INTO orders VALUES (2)"))?;
    let primary = release.labelled("primary")?;
    ensure!(primary.len() == 1 && primary != former, "{primary:?} follow {former:?}");
    release.exec(&primary[0], "primacy backup verify")?;
    ensure!(release.application_sql("SELECT absent").is_err());
    release.wait_logged(&primary[0], "ERROR:  column \"absent\" does not exist")?;
    let annotations = release.get("configmap shop-primacy")?["metadata"]["annotations"].to_string();
    ensure!(annotations.contains("Prune=false"), "Argo CD may prune the store: {annotations}");

    release.sh(
        "helm uninstall shop; kubectl wait --for=delete --timeout=120s pods --all; kubectl delete pvc --all",
    )?;
    release.0.add_volumes()?;
    release.helm("install", &values)?;
    wait_until("a member names the ConfigMap", TIMEOUT, || {
        Ok(release.sh("kubectl logs --tail=-1 -l team=a")?.contains("kubectl delete configmap/shop-primacy"))
    })?;
    release.delete_namespace()?;
    Ok("routing by labels, backups and PostgreSQL's log work for user 1000670000".to_owned())
}

/// A query on each standby delays replay by several megabytes, for longer than the readiness probe tolerates failures.
pub(super) fn replay_lag(release: &Release) -> Result<String> {
    release.wait_healthy(3)?;
    let (primary, standbys) = (release.primary()?, release.labelled("replica")?.join(" "));
    let ready = release.sh(&format!(
        "kubectl exec {primary} -- psql -qc 'CREATE TABLE IF NOT EXISTS report (id int)'; sleep 1
         for pod in {standbys}; do
             kubectl exec $pod -- psql -c 'SELECT count(*) FROM report; SELECT pg_sleep(32)' > /dev/null 2>&1 &
         done
         sleep 2; kubectl exec {primary} -- psql -qc 'TRUNCATE report; INSERT INTO report SELECT generate_series(1, 100000)'; sleep 26
         kubectl exec {primary} -- psql -Atc 'SELECT count(*) FROM pg_stat_replication WHERE flush_lsn - replay_lsn > 2e6'
         kubectl get statefulset shop -o 'jsonpath={{.status.readyReplicas}}'; wait"
    ))?;
    ensure!(ready == "2\n3", "the numbers of lagging standbys and of ready pods are {ready:?}");
    Ok("both lagging standbys stay ready".to_owned())
}
