//! Follows the manual from the installation, through the loss of the namespace, to a major upgrade.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use anyhow::{Result, ensure};
use serde_json::Value;

use super::hosts::{CONTROL, Hosts, TIMEOUT};
use super::release::Release;
use crate::lab::shell::{retry, wait_until};
use crate::s3;

const COUNT: &str = "SELECT count(*) FROM orders";

/// An S3 server beside the control plane.
pub(super) struct Bucket {
    server: Child,
    directory: PathBuf,
}

impl Bucket {
    pub(super) fn start(hosts: &Hosts) -> Result<Bucket> {
        let (directory, address) = (hosts.home(CONTROL).join("s3"), CONTROL.address());
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory)?;
        let inside = |script: String| format!("cd '{}'; {script}", directory.display());
        hosts.sh(&inside(s3::prepare(&address)))?;
        let (mut server, create) = (hosts.command(CONTROL), inside(s3::create_bucket(&address)));
        server.args(["sh", "-c", &inside(s3::serve(&address)?)]).stdout(Stdio::null()).stderr(Stdio::null());
        let bucket = Bucket { server: server.spawn()?, directory };
        retry("the bucket is writable", TIMEOUT, || hosts.sh(&create))?;
        Ok(bucket)
    }

    pub(super) fn create_secret(&self, release: &Release) -> Result<()> {
        release
            .sh(&format!(
                "kubectl create secret generic shop-backup --from-literal=s3_key=backups --from-literal=s3_secret='{}' \
                 --from-file=encryption_key=<(echo 'a key') --from-file=ca.crt='{}/s3.crt'",
                s3::SECRET,
                self.directory.display()
            ))
            .map(drop)
    }

    /// The options of Helm for backups to this server.
    pub(super) fn values(&self) -> String {
        format!(
            "--set backup.repository=s3://backups/shop,backup.s3_endpoint={},backup.s3_ca_file=/etc/primacy-backup/ca.crt \
             --set backup.existingSecret=shop-backup,backup.encrypted=true",
            s3::endpoint(&CONTROL.address())
        )
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        let _ = self.server.kill().and_then(|()| self.server.wait());
    }
}

/// Waits until `stanza` is the cluster's, and has a backup.
pub(super) fn wait_for_backup(release: &Release, stanza: &str) -> Result<()> {
    retry("there is a backup", TIMEOUT, || {
        let list: Value = serde_json::from_str(&release.exec("shop-0", "primacy backup list -o json")?)?;
        ensure!(list["stanza"] == stanza && list["backups"][0].is_object(), "{list}");
        Ok(())
    })
}

/// Creates a cluster of PostgreSQL 15, and deletes its namespace once all rows are archived.
fn lose_cluster(release: &Release, bucket: &Bucket) -> Result<()> {
    let values = format!(
        "{} --set image.tag=both,configuration.postgresql.bin_dir=/usr/lib/postgresql/15/bin",
        bucket.values()
    );
    release.create_namespace()?;
    release.refuses("install", &values, "backup.existingSecret: there is no Secret shop-backup")?;
    bucket.create_secret(release)?;
    release.refuses("install", &format!("{values} --set backup.s3_endpoint="), "set backup.s3_endpoint")?;
    release.helm("install", &values)?;
    release.wait_healthy(3)?;
    release.application_sql("CREATE TABLE orders AS SELECT generate_series(1, 100000) AS id")?;
    wait_for_backup(release, "shop")?;
    release.exec("shop-0", "primacy edit-config --force --pg work_mem=7MB")?;
    release.exec("shop-0", "primacy backup run")?;
    release.application_sql("INSERT INTO orders SELECT generate_series(100001, 200000)")?;
    let sql = |statement: &str| release.exec(&release.primary()?, &format!("psql -XAtc \"{statement}\""));
    let last = sql("SELECT pg_walfile_name(pg_switch_wal())")?;
    wait_until("the rows are archived", TIMEOUT, || {
        Ok(sql("SELECT last_archived_wal FROM pg_stat_archiver")? >= last)
    })?;
    release.delete_namespace()
}

/// Waits until any member has logged `text`.
fn wait_logged(release: &Release, text: &str) -> Result<()> {
    wait_until(&format!("a member logs {text:?}"), TIMEOUT, || {
        Ok(release.sh("kubectl logs --tail=-1 -l app.kubernetes.io/instance=shop")?.contains(text))
    })
}

pub(super) fn run(release: &Release) -> Result<String> {
    let bucket = Bucket::start(release.0)?;
    lose_cluster(release, &bucket)?;
    let too_late = release.sh("date -u +%FT%TZ")?;

    let release = &Release(release.0, "recovered");
    release.create_namespace()?;
    bucket.create_secret(release)?;
    let values = format!("{} --set recovery.stanza=shop", bucket.values());
    release.refuses("install", &values, "set backup.stanza to a new name")?;
    let values = format!("{values},backup.stanza=shop-2");
    release.helm("install", &values)?;
    wait_logged(release, "the backup is of PostgreSQL 15")?;
    // This attempt fails in the replay, after it has stored a dynamic configuration that the next one must replace.
    release
        .helm("upgrade", &format!("{values},image.tag=both,backup.stanza=failed,recovery.to={too_late}"))?;
    release.delete_pods("-l app.kubernetes.io/instance=shop")?;
    wait_logged(release, "The files are kept in")?;
    release.helm("upgrade", &format!("{values},image.tag=both"))?;
    release.delete_pods("-l app.kubernetes.io/instance=shop")?;
    release.wait_healthy(3)?;
    let state = || {
        release
            .application_sql(&format!("SELECT ({COUNT}), current_setting('work_mem'), left(version(), 13)"))
    };
    ensure!(state()? == "200000|7MB|PostgreSQL 15", "{}", state()?);
    wait_for_backup(release, "shop-2")?;

    release.refuses(
        "upgrade",
        &format!("{values},image.tag=both,recovery.to=latest"),
        "applies only to a new cluster",
    )?;
    release.refuses(
        "upgrade",
        &format!("{values},image.tag=both,application.owner=other"),
        "keep shop and shop",
    )?;
    release.refuses(
        "upgrade",
        &format!("{values},image.tag=both,openshift=true"),
        "podSecurityContext.runAsUser",
    )?;

    // The image for the time after the upgrade comes too early.
    let values = format!("{values},updateStrategy=StandbysFirst");
    release.helm("upgrade", &values)?;
    wait_logged(release, "install version 15 (in the Helm chart, change image.tag)")?;
    release.helm("upgrade", &format!("{values},image.tag=both"))?;
    release.wait_updated()?;
    release.exec("shop-0", "primacy upgrade-postgres --to 17 --force")?;
    wait_for_backup(release, "shop-2-pg17")?;
    release.exec(&release.primary()?, "psql -c 'CREATE EXTENSION vector' -c 'DROP EXTENSION vector'")?;
    // These values have lost the new stanza, whose default is that of the original cluster.
    let values = format!("{} --set updateStrategy=StandbysFirst", bucket.values());
    let notes = release.helm("upgrade", &format!("{values},backup.retention=30d"))?;
    ensure!(notes.contains("backup setup --from-config"), "{notes}");
    release.wait_updated()?;
    let report = release.exec("shop-0", "primacy backup setup --from-config --force")?;
    ensure!(report.contains("stanza shop-2-pg17"), "{report}");
    ensure!(
        release.exec("shop-0", "primacy show-config")?.contains("retention: 30d"),
        "the retention is unchanged"
    );
    ensure!(state()? == "200000|7MB|PostgreSQL 17", "{}", state()?);
    release.delete_namespace()?;
    Ok("all 200000 rows are there after a recovery from S3 in a new namespace, and an upgrade from 15 to 17"
        .to_owned())
}
