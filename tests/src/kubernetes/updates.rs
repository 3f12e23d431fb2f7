//! Updates of a release that is degraded.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::hosts::name;
use super::release::Release;

const STANDBYS_FIRST: &str = "--set updateStrategy=StandbysFirst";

/// The leader's epoch, which each switchover increases by one.
fn epoch(release: &Release) -> Result<u32> {
    let slice = release.get("endpointslice shop-primary")?;
    Ok(slice["metadata"]["annotations"]["primacy/epoch"].as_str().unwrap_or_default().parse()?)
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
