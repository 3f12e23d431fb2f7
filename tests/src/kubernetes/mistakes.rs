//! Missing rights, rejected tokens, throttling, and objects that were edited or deleted.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::hosts::TIMEOUT;
use super::release::Release;
use crate::lab::shell::{retry, wait_until};

/// Makes a mistake under load, waits until the primary's agent has logged `remedy`, and corrects it. No write may fail.
fn survive(
    release: &Release,
    mistake: &str,
    remedy: &str,
    correct: impl FnOnce() -> Result<String>,
) -> Result<String> {
    release.wait_healthy(3)?;
    let (workload, primary) = (release.workload()?, release.primary()?);
    release.0.sh(mistake)?;
    release.wait_logged(&primary, remedy)?;
    // This is longer than the lease.
    std::thread::sleep(std::time::Duration::from_secs(10));
    correct()?;
    release.wait_healthy(3)?;
    let report = workload.finish()?;
    ensure!(report.failures == 0 && release.primary()? == primary, "{report}");
    Ok(report.to_string())
}

pub(super) fn missing_rights(release: &Release) -> Result<String> {
    survive(release, "kubectl delete rolebinding shop", "bind a Role that allows", || {
        release.helm("upgrade", "")
    })
}

pub(super) fn throttling(release: &Release) -> Result<String> {
    let group = "flowcontrol.apiserver.k8s.io/v1";
    let limited = json!({"nominalConcurrencyShares": 0, "borrowingLimitPercent": 0, "limitResponse": {"type": "Reject"}});
    let rule = json!({
        "subjects": [{"kind": "ServiceAccount", "serviceAccount": {"namespace": "default", "name": "shop"}}],
        "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"], "clusterScope": true}],
    });
    let schema =
        json!({"matchingPrecedence": 50, "priorityLevelConfiguration": {"name": "none"}, "rules": [rule]});
    let objects = [
        ("PriorityLevelConfiguration", json!({"type": "Limited", "limited": limited})),
        ("FlowSchema", schema),
    ]
    .map(
        |(kind, spec)| json!({"apiVersion": group, "kind": kind, "metadata": {"name": "none"}, "spec": spec}),
    );
    // The priority level still admits one request at a time, so an upload that never ends takes that place.
    let mistake = format!(
        "echo '{}{}' | kubectl create -f -; sleep 2
         for attempt in 1 2 3 4; do
             (sleep 30 | kubectl --as=system:serviceaccount:default:shop create -f - \
                 --raw /apis/authorization.k8s.io/v1/selfsubjectaccessreviews) > /dev/null 2>&1 &
         done",
        objects[0], objects[1]
    );
    survive(release, &mistake, "throttles requests", || {
        release.0.sh("kubectl delete flowschema,prioritylevelconfiguration none")
    })
}

pub(super) fn edited_document(release: &Release) -> Result<String> {
    let patch = |from: &str, to: &str| {
        let moved = json!([{"op": "move", "from": format!("/data/{from}"), "path": format!("/data/{to}")}]);
        format!("kubectl patch configmap shop-primacy --type=json -p '{moved}'")
    };
    let edit = json!([
        {"op": "copy", "from": "/data/primacy.document", "path": "/data/_saved"},
        {"op": "replace", "path": "/data/primacy.document", "value": "{}"},
        {"op": "replace", "path": "/data/_meta.primacy.document", "value": "1"},
    ]);
    let mistake = format!("kubectl patch configmap shop-primacy --type=json -p '{edit}'");
    survive(release, &mistake, "has been edited", || release.0.sh(&patch("_saved", "primacy.document")))
}

pub(super) fn deleted_routing(release: &Release) -> Result<String> {
    let primary = release.primary()?;
    release.0.sh(&format!("kubectl delete endpointslice shop-primary; kubectl label pod {primary} role-"))?;
    wait_until("the leader restores both", 30, || Ok(release.primary()? == primary))?;
    Ok(release.workload()?.finish()?.to_string())
}

/// The tokens of a deleted service account stay invalid. The standbys get new ones with new pods, and one of them takes over.
pub(super) fn rejected_token(release: &Release) -> Result<String> {
    let (workload, primary) = (release.workload()?, release.primary()?);
    release.0.sh("kubectl delete serviceaccount shop")?;
    release.wait_logged(&primary, "Kubernetes rejects the token")?;
    release.helm("upgrade", "")?;
    release.delete_pods("-l app.kubernetes.io/instance=shop")?;
    release.wait_healthy(3)?;
    Ok(workload.finish()?.to_string())
}

/// The rollout stops at the first pod, and the others keep their configuration.
pub(super) fn invalid_configuration(release: &Release) -> Result<String> {
    release.wait_healthy(3)?;
    let workload = release.workload()?;
    release.helm("upgrade", "--set configuration.primacy.disk_reserve_mb=lots")?;
    release.wait_logged("shop-2", "primacy.disk_reserve_mb: expected")?;
    // A change of a pod makes the kubelet update its volumes.
    release.0.sh("kubectl annotate --overwrite pod shop-0 lab=$RANDOM; sleep 5")?;
    release.exec("shop-0", "primacy list")?;
    release.helm("upgrade", "")?;
    release.wait_healthy(3)?;
    Ok(workload.finish()?.to_string())
}

/// Follows the manual's procedure. On the way, a member without data starts while all others are stopped.
pub(super) fn deleted_store(release: &Release) -> Result<String> {
    let (workload, primary) = (release.workload()?, release.primary()?);
    release.0.sh("kubectl delete configmap shop-primacy")?;
    release.wait_logged(&primary, "was wiped or restored")?;
    let start = |options: &str| {
        release.helm("upgrade", "--set replicas=0")?;
        release.0.sh("kubectl wait --for=delete --timeout=120s pods -l app.kubernetes.io/instance=shop")?;
        ensure!(
            release.get("endpointslice shop-primary")?["endpoints"][0].is_null(),
            "the Service leads to a deleted pod"
        );
        release.0.sh(r#"kubectl patch configmap shop-primacy --type=merge -p '{"data": null}'"#)?;
        release.helm("upgrade", options)
    };
    start("--set replicas=1,configuration.postgresql.data_dir=/var/lib/primacy/empty/data")?;
    release.wait_logged("shop-0", "not running initdb")?;
    start("--set stopAgents=true")?;
    retry("the store is rebuilt", TIMEOUT, || release.exec(&primary, "primacy rebuild-store --accept-loss"))?;
    release.helm("upgrade", "")?;
    release.delete_pods("-l app.kubernetes.io/instance=shop")?;
    release.wait_healthy(3)?;
    let report = workload.finish()?;
    release.0.sh("kubectl delete secret shop-passwords")?;
    let refusal = release.helm("upgrade", "").err().context("the chart has generated new passwords")?;
    ensure!(refusal.to_string().contains("would lock its members out"), "{refusal}");
    Ok(report.to_string())
}
