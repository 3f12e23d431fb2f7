//! Updates of a release that is degraded, or that an earlier chart has installed.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::hosts::{CONTROL, name};
use super::release::{CHART, Release};
use super::workload::HBA_LINE;

/// The commit of the first released chart.
const RELEASED: &str = "0cfd0059";

const STANDBYS_FIRST: &str = "--set updateStrategy=StandbysFirst";

/// The leader's epoch, which each switchover increases by one.
fn epoch(release: &Release) -> Result<u32> {
    let slice = release.get("endpointslice shop-primary")?;
    Ok(slice["metadata"]["annotations"]["primacy/epoch"].as_str().unwrap_or_default().parse()?)
}

/// Upgrades with `--reuse-values`, which gives the templates none of the later defaults.
pub(super) fn released_chart(release: &Release) -> Result<String> {
    release.create_namespace()?;
    release.sh(&format!(
        "old='{}'; git -c safe.directory='*' archive {RELEASED} {CHART} | tar -xC \"$old\"
         helm install shop \"$old/{CHART}\" --set image.repository=localhost/primacy,image.tag=1 \
             --set 'configuration.bootstrap.dcs.postgresql.pg_hba={{local all all peer,{HBA_LINE},hostssl all all all scram-sha-256}}'",
        release.0.home(CONTROL).display()
    ))?;
    release.prepare_workload()?;
    let workload = release.workload()?;
    release.sh(&format!("helm upgrade shop {CHART} --reuse-values"))?;
    release.wait_healthy(3)?;
    ensure!(release.get("secret shop-connection").is_err(), "a Secret names a database that does not exist");
    let pooled = release.sh(&format!(
        "helm upgrade shop {CHART} --reuse-values --set pooler.enabled=true --dry-run=server --hide-secret"
    ))?;
    ensure!(pooled.contains("kind: Deployment") && pooled.contains("replicas: 2"), "{pooled}");
    release.helm("upgrade", &format!("{STANDBYS_FIRST},podLabels.update=second"))?;
    release.wait_updated()?;
    let report = workload.finish()?;
    release.delete_namespace()?;
    Ok(report.to_string())
}

/// The node of `shop-0` is drained, and `shop-2` leads, which a rolling update would stop first.
pub(super) fn while_degraded(release: &Release) -> Result<String> {
    release.wait_healthy(3)?;
    if release.primary()? != "shop-2" {
        release.exec("shop-0", "primacy switchover --force --candidate shop-2")?;
    }
    release.wait_healthy(3)?;
    let (workload, node, before) = (release.workload()?, name(release.node_of("shop-0")?), epoch(release)?);
    let others = || {
        release
            .sh("kubectl get pod shop-1 shop-2 -o 'jsonpath={.items[*].metadata.uid} {..deletionTimestamp}'")
    };
    let running = others()?;
    release.sh(&format!("kubectl cordon {node}"))?;
    release.delete_pods("shop-0")?;
    release.refuses("upgrade", "--set image.tag=typo", "would stop shop-2 while shop-0 is not ready")?;
    for change in ["image.tag=typo", "podLabels.update=second"] {
        release.helm("upgrade", &format!("{STANDBYS_FIRST},{change}"))?;
        sleep(Duration::from_secs(15));
        ensure!(others()? == running, "{change} has stopped a second member");
    }
    release.refuses(
        "upgrade",
        "--set podLabels.update=second",
        "would stop shop-2 while shop-0 is not ready",
    )?;
    release.sh(&format!("kubectl uncordon {node}"))?;
    release.wait_updated()?;
    let switchovers = epoch(release)? - before;
    ensure!(switchovers == 1, "{switchovers} switchovers");
    let report = workload.finish()?;
    release.helm("upgrade", "--reset-values")?;
    release.wait_healthy(3)?;
    Ok(format!("no second member stopped, one switchover; {report}"))
}
