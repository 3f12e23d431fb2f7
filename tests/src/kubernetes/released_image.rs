//! Upgrades a release that runs the chart and the image of 0.4.0, with backups and under load, and rolls it back.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::hosts::{CONTROL, TIMEOUT};
use super::lifecycle::{Bucket, wait_for_backup};
use super::release::{CHART, Release};
use super::workload::HBA_LINE;
use crate::lab::shell::retry;
use crate::system::released;

/// The commit of the chart, the Containerfile and the agent.
pub(super) const RELEASED: released::Release = released::BASELINE;

/// The version of that agent, and the tag of its image.
const VERSION: &str = "0.4.0";

fn install(release: &Release, bucket: &Bucket) -> Result<()> {
    let source = release.0.home(CONTROL).join("released");
    RELEASED.export(&source)?;
    release.0.load_product_image(VERSION, &source, &std::path::absolute(RELEASED.agent()?)?, &[])?;
    release.create_namespace()?;
    bucket.create_secret(release)?;
    release.sh(&format!(
        "helm install shop '{}/{CHART}' --set image.repository=localhost/primacy,image.tag={VERSION} {} \
         --set 'configuration.bootstrap.dcs.postgresql.pg_hba={{local all all peer,{HBA_LINE},hostssl all all all scram-sha-256}}'",
        source.display(),
        bucket.values()
    ))?;
    release.prepare_workload()?;
    wait_for_backup(release, "shop")
}

/// Waits until the cluster is healthy with agents of this `version`, and checks the application's login and rows.
fn expect(release: &Release, version: &str) -> Result<()> {
    release.wait_healthy(3)?;
    for pod in ["shop-0", "shop-1", "shop-2"] {
        let found = release.exec(pod, "primacy --version")?;
        ensure!(found.contains(version), "{pod} runs {found}");
    }
    let count = release.application_sql("SELECT count(*) FROM orders")?;
    ensure!(count == "1000", "the application finds {count} rows");
    Ok(())
}

/// Restores a copy at a `time` before the upgrade, and takes and verifies a backup.
fn check_backups(release: &Release, time: &str) -> Result<()> {
    let printed = release.exec("shop-0", &format!("primacy restore --to '{time}' -o json"))?;
    let copy: Value = serde_json::from_str(&printed)?;
    let count = release
        .exec("shop-0", &format!("psql -h {} -d shop -XAtc 'SELECT count(*) FROM orders'", copy["host"]))?;
    ensure!(count == "500", "the copy has {count} rows");
    release.exec("shop-0", &format!("primacy restore --discard {}", copy["copy"]))?;
    release.exec("shop-0", "primacy backup run")?;
    release.exec("shop-0", "primacy backup verify")?;
    release.exec("shop-0", "primacy backup verify --checksums")?;
    retry("doctor reports no failure", TIMEOUT, || {
        let report = release.sh("kubectl exec shop-0 -- primacy doctor -o tsv || true")?;
        ensure!(report.contains("backup.age\tok") && !report.contains("\tfail\t"), "{report}");
        Ok(())
    })
}

pub(super) fn run(release: &Release) -> Result<String> {
    let bucket = Bucket::start(release.0)?;
    install(release, &bucket)?;
    release.application_sql("CREATE TABLE orders AS SELECT generate_series(1, 500) AS id")?;
    let before = release.application_sql("SELECT clock_timestamp() FROM pg_sleep(2)")?;
    release.application_sql("INSERT INTO orders SELECT generate_series(501, 1000)")?;
    expect(release, VERSION)?;

    let workload = release.workload()?;
    let upgrade = |options: &str| release.sh(&format!("helm upgrade shop {CHART} --reuse-values {options}"));
    // The values still have the old tag.
    upgrade("")?;
    expect(release, VERSION)?;
    upgrade("--set image.tag=1")?;
    expect(release, env!("CARGO_PKG_VERSION"))?;
    release.sh("helm rollback shop 1")?;
    expect(release, VERSION)?;
    upgrade("--set updateStrategy=StandbysFirst,image.tag=1 --wait --wait-for-jobs --timeout 5m")?;
    expect(release, env!("CARGO_PKG_VERSION"))?;
    let report = workload.finish()?;

    check_backups(release, &before)?;
    release.delete_namespace()?;
    Ok(format!("two upgrades and a rollback; {report}"))
}
