//! The procedures of restore-own-tool.md and backups.md.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Cluster, Node, Signal, TIMEOUT, Target, wait_until};
use crate::cluster::deployment::{self, Deployment, refused};
use crate::cluster::ledger::{self, Rows};

/// Step 4 of "Recovery with your own tool".
pub(crate) const MOVE_AWAY: &str = r#"DATA_DIR=$HOME/data
old=old-$(date +%Y%m%d-%H%M%S)
for dir in "$DATA_DIR" "$DATA_DIR.run" "$DATA_DIR.unarchived" "$DATA_DIR.archiving"; do
    if [ -e "$dir" ]; then mv -T "$dir" "$dir.$old"; fi
done"#;

pub(crate) const REMOVE: [&str; 4] = ["remove", "--for-restore", "--confirm", "main"];

/// Sets the bootstrap method of `node` to a restore of the last backup, up to the restore point `target` if there is one.
pub(super) fn restore_on(site: &Deployment, node: &Node, target: Option<&str>) {
    let command = site.archive.restore_backup_command(node, &site.last_backup(), "");
    let recovery = json!({"restore_command": site.archive.restore_command(), "recovery_target_name": target});
    let method = json!({"command": command, "no_params": true, "recovery_conf": recovery});
    node.configure(json!({"bootstrap": {"method": "backup", "backup": method}}));
}

/// Commits rows before and after the restore point `good`, and takes step 1. Returns the later rows.
pub(super) fn prepare_recovery(site: &Deployment, primary: &Node) -> Result<Rows> {
    site.ledger.write(primary)?;
    primary.sql("SELECT pg_create_restore_point('good')")?;
    let later = site.ledger.write(primary)?;
    site.archive.flush(primary, TIMEOUT)?;
    primary.cli(&["edit-config", "--force", "-p", "work_mem=7MB"])?.checked()?;
    Ok(later)
}

/// "Recovery with your own tool", with a wrong target, repeated steps, and hosts started in the wrong order.
pub(crate) fn point_in_time(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    let later = prepare_recovery(&site, &a)?;

    println!("  an agent still runs");
    b.stop()?;
    a.stop()?;
    refused(a.cli(&REMOVE)?, &c.name())?;
    c.stop()?;
    for _ in 0..2 {
        a.cli(&REMOVE)?.checked()?;
        [&a, &b, &c].iter().try_for_each(|node| node.sh(MOVE_AWAY).map(drop))?;
    }

    println!("  a member without the method is started first");
    a.start()?;
    a.wait_log("does not create an empty one")?;
    a.stop()?;

    println!("  the target does not exist");
    restore_on(&site, &b, Some("mistyped"));
    b.start()?;
    wait_until("the recovery fails", TIMEOUT, || {
        Ok(b.get("/patroni")?.text.contains("custom bootstrap failed"))
    })?;
    b.stop()?;
    b.cli(&REMOVE)?.checked()?;
    b.sh(MOVE_AWAY)?;

    restore_on(&site, &b, Some("good"));
    b.start()?;
    b.wait_ok("/primary")?;
    ensure!(site.ledger.missing(&b)? == later, "the recovery did not stop at its target");
    ensure!(b.sql("SHOW work_mem")? == "7MB", "the dynamic configuration is lost");
    let old_backup = site.last_backup();
    site.take_backup(&b)?;
    a.start()?;
    c.start()?;
    cluster.wait_healthy()?;
    site.check(&[&a, &b, &c], &later)?;
    ensure!(ledger::rows(&site.archive.restore(&old_backup)?)? == ledger::rows(&b)?, "the older backup");
    Ok(())
}

/// "Recovery with your own tool" whose first target was too early.
pub(crate) fn second_attempt(cluster: &Cluster) -> Result<()> {
    let (site, [a]) = Deployment::start(cluster)?;
    prepare_recovery(&site, &a)?;
    let restore = |target| {
        a.stop()?;
        a.cli(&REMOVE)?.checked()?;
        a.sh(MOVE_AWAY)?;
        restore_on(&site, &a, target);
        a.start()
    };
    restore(Some("good"))?;
    a.wait_ok("/primary")?;
    site.archive.flush(&a, TIMEOUT)?;
    restore(None)?;
    a.wait_log("contains the target: 1 (until ")?;
    a.configure(json!({"bootstrap": {"backup": {"recovery_conf": {"recovery_target_timeline": 1}}}}));
    restore(None)?;
    site.check(&[&a], &Rows::new())
}

/// A restore to the end of the archive, after a crash has prevented step 1.
pub(crate) fn unarchived_commits(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    site.archive.flush(&a, TIMEOUT)?;
    let unarchived = site.ledger.write(&a)?;
    [&c, &b].iter().try_for_each(|node| node.stop())?;
    // A heartbeat publishes the position.
    std::thread::sleep(std::time::Duration::from_secs(3));
    a.crash()?;
    wait_until("the cluster is removed", TIMEOUT, || b.cli(&REMOVE)?.checked().map(|_| true))?;
    refused(b.cli(&["remove"])?, "cancels a pending restore")?;
    [&a, &b, &c].iter().try_for_each(|node| node.sh(MOVE_AWAY).map(drop))?;
    restore_on(&site, &b, None);
    b.start()?;
    b.wait_log("any commits in between are missing")?;
    [&a, &c].iter().try_for_each(|node| node.start())?;
    site.check(&[&a, &b, &c], &unarchived)
}

/// "Recovery with your own tool" without `primacy remove`, and then with a host that has kept its directories.
pub(crate) fn point_in_time_skipped(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    let later = prepare_recovery(&site, &a)?;
    [&c, &b, &a].iter().try_for_each(|node| node.stop())?;
    b.sh(MOVE_AWAY)?;
    c.sh(MOVE_AWAY)?;
    restore_on(&site, &b, Some("good"));

    println!("  the cluster was not removed");
    b.start()?;
    b.wait_log("no primary to clone from")?;
    ensure!(!b.data().join("PG_VERSION").exists(), "a backup was restored into the existing cluster");
    b.stop()?;
    b.sh(MOVE_AWAY)?;
    b.cli(&REMOVE)?.checked()?;

    println!("  the old primary has kept its data, and is started first");
    a.start()?;
    wait_until("it needs an operator", TIMEOUT, || Ok(!a.get("/patroni")?.body["needs_operator"].is_null()))?;
    ensure!(!a.is_ok("/primary"), "the removed cluster runs again");
    a.stop()?;
    refused(a.cli(&["rebuild-store", "--accept-loss"])?, "removed for a restore")?;
    // Its report of the missing records keeps the others from creating a cluster.
    b.cli(&REMOVE)?.checked()?;
    b.start()?;
    b.wait_ok("/primary")?;
    site.take_backup(&b)?;
    c.start()?;
    a.start()?;
    wait_until("it reports its later commits, or waits", TIMEOUT, || {
        Ok(a.home().join("data.losses").exists() || !a.get("/patroni")?.body["needs_operator"].is_null())
    })?;
    if !a.home().join("data.losses").exists() {
        a.stop()?;
        a.sh(MOVE_AWAY)?;
        a.start()?;
    }
    site.check(&[&a, &b, &c], &later)
}

/// "Bootstrap from a backup" on new hosts, while the cluster that was believed lost still runs and archives.
pub(crate) fn bootstrap_beside_old_cluster(cluster: &Cluster) -> Result<()> {
    let (site, [old]) = Deployment::start(cluster)?;
    let [_, new, standby] = cluster.nodes();
    site.archive.flush(&old, TIMEOUT)?;
    deployment::init(&new, &[])?.checked()?;
    new.configure(json!({"bootstrap": {"dcs": {"postgresql": site.archive.settings()}}}));
    restore_on(&site, &new, None);
    new.start()?;
    new.wait_ok("/primary")?;
    ensure!(site.ledger.missing(&new)?.is_empty(), "the restore lacks archived rows");
    deployment::join(&standby, &new, &[])?.checked()?;
    standby.start()?;
    standby.wait_ok("/replica")?;

    let only_on_old = site.ledger.write(&old)?;
    wait_foreign_timeline(&old)?;
    old.stop()?;
    site.take_backup(&new)?;
    site.check(&[&new, &standby], &only_on_old)
}

fn wait_foreign_timeline(leader: &Node) -> Result<()> {
    wait_until("the leader reports another server's timeline", TIMEOUT, || {
        let error = leader.get("/patroni")?.body["archive"]["error"].take();
        ensure!(error.as_str().is_some_and(|error| error.contains("timeline")), "{error}");
        Ok(true)
    })
}

/// "Restore drills", and then a drill without `archive_mode = off`.
pub(super) fn drill(cluster: &Cluster) -> Result<()> {
    let (site, [a, b]) = Deployment::start(cluster)?;
    site.check(&[&a, &b], &Rows::new())?;
    let histories = || site.archive.files().into_iter().filter(|name| name.ends_with(".history")).count();
    ensure!(histories() == 0, "the drill has archived a timeline");

    let client = site.ledger.keep_writing(&[&a, &b])?;
    let restored = site.archive.restore_with(&site.last_backup(), "-c archive_mode=on")?;
    restored.sql("TRUNCATE ledger")?;
    site.archive.flush(&restored, TIMEOUT)?;
    wait_foreign_timeline(&a)?;
    cluster.switchover(&a, &b)?;
    // The forgotten server keeps archiving.
    site.archive.flush(&restored, TIMEOUT)?;
    drop(client);
    site.check(&[&a, &b], &Rows::new())
}

/// "Recovery with your own tool" to the end of the WAL, while the newest timeline in the archive is that of a drill.
pub(crate) fn recovery_after_drill(cluster: &Cluster) -> Result<()> {
    let (site, [a]) = Deployment::start(cluster)?;
    site.archive.flush(&a, TIMEOUT)?;
    let restored = site.archive.restore_with(&site.last_backup(), "-c archive_mode=on")?;
    restored.sql("TRUNCATE ledger")?;
    site.archive.flush(&restored, TIMEOUT)?;
    restored.sh("pg_ctl stop -m immediate")?;
    site.ledger.write(&a)?;
    site.archive.flush(&a, TIMEOUT)?;
    println!("  only the bootstrap method can read the archive");
    let wrapped = format!("archive_command={} && true", site.archive.archive_command());
    a.cli(&["edit-config", "--force", "-p", &wrapped, "-s", "postgresql.recovery_conf=null"])?.checked()?;
    wait_until("doctor warns", TIMEOUT, || Ok(a.cli(&["doctor"])?.text.contains("cannot read the archive")))?;
    a.stop()?;
    a.cli(&REMOVE)?.checked()?;
    a.sh(MOVE_AWAY)?;
    restore_on(&site, &a, None);
    a.start()?;
    a.wait_ok("/primary")?;
    site.check(&[&a], &Rows::new())
}

/// "Replica methods": a re-clone from the backup, from a backup that does not exist, and of the wrong member.
pub(crate) fn replica_method(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    let client = site.ledger.keep_writing(&[&a, &b, &c])?;
    let restore_from = |backup: &str| {
        let method =
            json!({"command": site.archive.restore_backup_command(&c, backup, ""), "no_params": true});
        c.configure(json!({"postgresql": {"create_replica_methods": ["backup"], "backup": method}}));
        c.cli(&["reload"])?.checked()
    };
    restore_from("20200101-000000F")?;
    refused(c.cli(&["reinit", &a.name(), "--force"])?, "leader")?;
    c.cli(&["reinit", &c.name(), "--force"])?.checked()?;
    c.wait_log("20200101-000000F")?;
    ensure!(c.sh("ls -d data.aside-*/global")?.contains("aside"), "the old data directory is gone");
    restore_from(&site.last_backup())?;
    cluster.wait_healthy()?;
    c.cli(&["reinit", &c.name(), "--force", "--wait"])?.checked()?;
    cluster.wait_healthy()?;
    cluster.switchover(&a, &c)?;
    drop(client);
    site.check(&[&a, &b, &c], &Rows::new())
}

/// "Copying a standby yourself", and a snapshot of the same member whose `primacy.json` is not deleted.
pub(crate) fn copy_standby(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    let password = a.sh("grep :replicator: data.run/replication.pgpass | head -n 1 | cut -d : -f 5")?;
    let copy =
        format!("PGPASSWORD={password} pg_basebackup -cfast -h {} -U replicator -D data", a.host.address());
    ensure!(b.sh(&copy).is_err(), "pg_basebackup has overwritten a running member");
    b.stop()?;
    b.sh(&format!("mv data data.old; {copy}"))?;
    b.mark()?;
    b.start()?;
    cluster.wait_healthy()?;
    ensure!(b.is_marked(), "the copy was replaced");

    println!("  the only standby with the last commit goes back to a snapshot, and the primary is lost");
    b.stop()?;
    b.sh("mkdir snapshot; cp -a data data.run snapshot")?;
    b.start()?;
    b.wait_ok("/quorum")?;
    let generation = || deployment::etcdctl(&b, &["get", "/service/main/primacy/generations/h2"])?.checked();
    let before = generation()?;
    c.signal(&[Target::Backends], Signal::Stop)?;
    wait_until("time has passed since the snapshot", TIMEOUT, || {
        site.ledger.write(&a)?;
        Ok(generation()? != before || before.is_empty())
    })?;
    [&a, &b, &c].iter().try_for_each(|node| node.crash())?;
    b.sh("rm -r data data.run; mv snapshot/* .")?;
    b.start()?;
    c.start()?;
    wait_until("the snapshot is refused, or a member is elected", TIMEOUT, || {
        Ok(b.log().contains("is an older copy of this member's data directory")
            || cluster.primary().is_some())
    })?;
    b.stop()?;
    b.sh("rm data/primacy.json")?;
    b.start()?;
    b.wait_sql("SELECT pg_is_in_recovery()", "t")?;
    a.start()?;
    site.check(&[&a, &b, &c], &Rows::new())
}

/// A replica method with `keep_data`, on the wrong member and repeated.
pub(crate) fn delta_restore(cluster: &Cluster) -> Result<()> {
    let (site, [a, b]) = Deployment::start(cluster)?;
    let command = site.archive.restore_backup_command(&b, &site.last_backup(), "--delta");
    let method = json!({"command": command, "no_params": true, "keep_data": true});
    b.configure(json!({"postgresql": {"create_replica_methods": ["backup"], "backup": method}}));
    b.cli(&["reload"])?.checked()?;
    refused(a.cli(&["reinit", "--force"])?, "I am the leader")?;
    for _ in 0..2 {
        site.ledger.write(&a)?;
        b.cli(&["reinit", "--force", "--wait"])?.checked()?;
        cluster.wait_healthy()?;
    }
    site.check(&[&a, &b], &Rows::new())
}
