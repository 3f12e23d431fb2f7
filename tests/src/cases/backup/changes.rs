//! Restores after the cluster or its settings have changed.

use anyhow::{Result, ensure};
use serde_json::json;

use super::fixture::{self, Copy, Repository, now, types};
use crate::cases::harness::{Cluster, Node, Signal, TIMEOUT, Target, wait_until};
use crate::cases::runbook::backups::{MOVE_AWAY, REMOVE};
use crate::cluster::deployment::refused;

/// Commits the row `number`, and returns a time after it at which a restore is possible.
fn write(primary: &Node, number: u32) -> Result<String> {
    primary.sql(&format!(
        "SELECT pg_sleep(1); CREATE TABLE IF NOT EXISTS t (n int); INSERT INTO t VALUES ({number})"
    ))?;
    now(primary)
}

fn check(node: &Node, arguments: &[&str], rows: &str) -> Result<()> {
    let copy = Copy::restore(node, arguments)?;
    let found = copy.sql("SELECT string_agg(n::text, ' ' ORDER BY n) FROM t")?;
    ensure!(found == rows, "the copy {} has the rows {found}", copy.fields);
    copy.discard()
}

/// A new stanza with encryption leaves the earlier backups usable, and they are not mistaken for the current ones.
pub(super) fn stanza(cluster: &Cluster) -> Result<()> {
    let ((_, [a]), [_, new]) = (fixture::start(cluster)?, cluster.nodes());
    let repository = Repository::directory(cluster)?;
    repository.set_up(&a, &[])?.checked()?;
    let first = write(&a, 1)?;
    a.cli(&["backup", "verify"])?.checked()?;
    let printed = repository.set_up(&a, &["--stanza", "main-new"])?.checked()?;
    refused(repository.init(&new, &[])?, "with --stanza")?;
    ensure!(printed.ends_with("--stanza main-new"), "{printed}");
    let second = write(&a, 2)?;
    a.cli(&["backup", "verify"])?.checked()?;
    repository.encrypted(cluster)?.set_up(&a, &["--stanza", "secret"])?.checked()?;
    write(&a, 3)?;
    check(&a, &["latest"], "1 2 3")?;
    check(&a, &[&second, "--stanza", "main-new", "--no-encryption"], "1 2")?;
    check(&a, &[&first, "--stanza", "main", "--no-encryption"], "1")
}

/// A cluster from `init --from-backup` does not restore that backup again, and goes through a point-in-time recovery.
pub(crate) fn later_recovery(cluster: &Cluster) -> Result<()> {
    let ((_, [old]), [_, a, b]) = (fixture::start(cluster)?, cluster.nodes());
    let repository = Repository::directory(cluster)?;
    repository.set_up(&old, &[])?.checked()?;
    let first = write(&old, 1)?;
    old.cli(&["backup", "verify"])?.checked()?;
    old.stop()?;
    repository.init(&a, &[])?.checked()?;
    refused(repository.init(&a, &["--to", &first])?, "To start again")?;
    a.start()?;
    wait_until("the new cluster takes a backup", TIMEOUT, || Ok(types(&a)?.starts_with("full")))?;
    fixture::add(&b, &a)?;
    let (target, stanza) = (write(&a, 2)?, fixture::list(&a)?["stanza"].take());
    cluster.switchover(&a, &b)?;
    let abandoned = write(&b, 3)?;
    check(&b, &["latest"], "1 2 3")?;
    [&a, &b].iter().try_for_each(|node| node.stop())?;

    a.cli(&REMOVE)?.checked()?;
    for node in [&b, &a] {
        node.sh(MOVE_AWAY)?;
        node.start()?;
        node.wait_log("does not create an empty one")?;
        node.stop()?;
    }
    let program = format!(
        "pgbackrest --config={}/data.run/pgbackrest.primacy.conf --stanza={stanza}",
        a.home().display()
    );
    let command = format!("{program} restore --type=time '--target={target}' --target-action=promote");
    let method = json!({"command": command, "no_params": true, "keep_existing_recovery_conf": true});
    a.configure(json!({"bootstrap": {"method": "pgbackrest", "pgbackrest": method}}));
    a.start()?;
    a.wait_ok("/primary")?;
    let later = write(&a, 4)?;
    a.cli(&["backup", "run"])?.checked()?;
    check(&a, &[&later], "1 2 4")?;
    check(&a, &[&abandoned], "1 2 3")
}

/// The WAL after the backup has more prepared transactions than the backup allows, and a tablespace that no longer exists.
pub(crate) fn unusual_wal(cluster: &Cluster) -> Result<()> {
    let (_, [a]) = fixture::start(cluster)?;
    Repository::directory(cluster)?.set_up(&a, &[])?.checked()?;
    write(&a, 1)?;
    a.sql("ALTER SYSTEM SET max_prepared_transactions = 20")?;
    a.cli(&["restart", "--force"])?.checked()?;
    wait_until("the primary is back", TIMEOUT, || {
        a.sql("BEGIN; ALTER TABLE t ADD m int; PREPARE TRANSACTION 'it''s locked'").map(|_| true)
    })?;
    (0..12).try_for_each(|number| a.sql(&format!("BEGIN; PREPARE TRANSACTION '{number}'")).map(drop))?;
    check(&a, &["latest"], "1")?;

    a.sql("COMMIT PREPARED 'it''s locked'")?;
    let create = format!("CREATE TABLESPACE brief LOCATION '{}'", a.sh("mkdir brief; realpath brief")?);
    a.sql_in("postgres", &[&create, "DROP TABLESPACE brief"])?;
    let dropped = now(&a)?;
    refused(a.cli(&["restore", "--to", &dropped])?, "a tablespace was created")?;
    ensure!(a.sh("ls brief")?.is_empty(), "the copy has written to the location");
    wait_until("a backup follows the tablespace", TIMEOUT, || Ok(types(&a)?.contains("incr")))?;
    check(&a, &["latest"], "1")
}

/// A backup continues through a stall of etcd, during which the leader briefly stops answering as the primary.
pub(crate) fn stalled_store(cluster: &Cluster) -> Result<()> {
    let (_, [a, b, c]) = fixture::start(cluster)?;
    Repository::directory(cluster)?.set_up(&a, &[])?.checked()?;
    let primary = cluster.wait_healthy()?;
    let freeze = primary.spawn(&["sh", "-c", fixture::FREEZE_BACKUP])?;
    let backup =
        primary.spawn(&[&primary.program(), "backup", "run", "--full", "-c", &primary.config_file()])?;
    freeze.wait(TIMEOUT)?.checked()?;
    let others: Vec<_> = [&a, &b, &c].into_iter().filter(|node| **node != primary).collect();
    others.iter().try_for_each(|node| node.signal(&[Target::Etcd, Target::Agent], Signal::Stop))?;
    std::thread::sleep(std::time::Duration::from_millis(2_000));
    others.iter().for_each(|node| node.thaw());
    ensure!(cluster.wait_healthy()? == primary, "the cluster has failed over");
    ensure!(!primary.log().contains("cancelled the backup"), "the backup was cancelled");
    primary.sh("pkill -CONT pgbackrest")?;
    backup.wait(TIMEOUT)?.checked().map(drop)
}

/// The annotation with the dynamic configuration is too large for an argument or an environment variable.
pub(super) fn large_configuration(cluster: &Cluster) -> Result<()> {
    let (_, [node]) = fixture::start(cluster)?;
    Repository::directory(cluster)?.set_up(&node, &[])?.checked()?;
    let lines = "seq -f '  - tenants system_user_%04.0f a_tenant_with_a_name_of_some_length' 3000";
    node.sh(&format!("{{ printf 'postgresql:\\n  pg_ident:\\n'; {lines}; }} > change.yml"))?;
    node.cli(&["edit-config", "--force", "--quiet", "--apply", "change.yml"])?.checked()?;
    node.wait_sql("SELECT size > 150000 FROM pg_stat_file('pg_ident.conf')", "t")?;
    node.cli(&["backup", "run"])?.checked().map(drop)
}
