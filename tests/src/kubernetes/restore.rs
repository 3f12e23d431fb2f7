//! A point-in-time recovery in the pods, with a repository on a volume that they share.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::hosts::{CONTROL, TIMEOUT};
use super::release::Release;
use crate::lab::shell::wait_until;

/// Mounts a directory of this machine at `/backups` in all pods.
fn mount_repository(release: &Release) -> Result<()> {
    let path = release.0.home(CONTROL).join("backups");
    fs::create_dir_all(&path)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o777))?;
    let (modes, size) = (json!(["ReadWriteMany"]), json!({"storage": "1Gi"}));
    release.0.apply(&[
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "backups"},
            "spec": {"accessModes": modes, "capacity": size, "hostPath": {"path": path}}}),
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"},
            "spec": {"accessModes": modes, "resources": {"requests": size}, "storageClassName": "", "volumeName": "backups"}}),
    ])?;
    let volumes = json!([{"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}]);
    let mounts = json!([{"name": "backups", "mountPath": "/backups"}]);
    release.helm("upgrade", &format!("--set-json 'volumes={volumes}' --set-json 'volumeMounts={mounts}'"))?;
    release.wait_healthy(3)
}

pub(super) fn run(release: &Release) -> Result<String> {
    mount_repository(release)?;
    release.exec("shop-0", "primacy backup setup --force --repository /backups")?;
    release.wait_healthy(3)?;
    let primary = release.primary()?;
    let source = release.labelled("replica")?.pop().context("no standby")?;
    let sql = |pod: &str, statement: &str| release.exec(pod, &format!("psql -XAtqc '{statement}'"));
    sql(&primary, "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")?;
    let time = sql(&primary, "SELECT clock_timestamp()")?;
    sql(&primary, "DELETE FROM orders")?;
    let copy: Value =
        serde_json::from_str(&release.exec(&source, &format!("primacy restore -o json --to '{time}'"))?)?;
    let name = copy["copy"].as_str().context("no name")?;
    release.exec(&source, &format!("primacy restore --accept {name} --accept-loss"))?;
    release.wait_healthy(3)?;
    ensure!(release.primary()? == source, "the Service does not lead to {source}");
    for pod in ["shop-0", "shop-1", "shop-2"] {
        wait_until("a pod has the restored rows", TIMEOUT, || {
            Ok(sql(pod, "SELECT count(*) FROM orders")? == "1000")
        })?;
    }
    release.exec(&source, "primacy edit-config --force --set primacy.backup=null")?;
    release.helm("upgrade", "--reset-values")?;
    release.wait_healthy(3)?;
    Ok(format!("{source} leads, and all pods have the 1000 deleted rows"))
}
