//! Backups and restores that succeed.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::fixture::{self, Copy, ENCRYPTION_KEY, Repository, S3_SECRET, now, paste, types, wait_finding};
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::deployment::{self, refused};
use crate::cluster::ledger::Ledger;

const CREATE: &str = "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id";
const COUNT: &str = "SELECT count(*) FROM orders";

/// Drops `orders`, takes a backup, and gets the table back with the printed commands on `node`.
fn drop_and_recover(primary: &Node, node: &Node) -> Result<()> {
    primary.sql(CREATE)?;
    let before = now(primary)?;
    primary.sql("DROP TABLE orders")?;
    node.cli(&["backup", "run"])?.checked()?;
    let printed = node.cli(&["restore", "--to", &before])?.checked()?;
    paste(node, &printed, &["pg_dump", "primacy query"], "orders")?;
    ensure!(primary.sql(COUNT)? == "1000", "the table is incomplete");
    wait_finding(primary, "restored copies use its disk space")?;
    paste(node, &printed, &["--discard"], "")?;
    wait_finding(primary, "")
}

/// Sets up encrypted backups, adds a member, and restores a table on that member.
pub(crate) fn dropped_table(cluster: &Cluster) -> Result<()> {
    let ((_, [a]), [_, b]) = (fixture::start(cluster)?, cluster.nodes());
    Repository::directory(cluster)?.encrypted(cluster)?.set_up(&a, &[])?.checked()?;
    fixture::add(&b, &a)?;
    drop_and_recover(&a, &b)?;
    let found = types(&b)?;
    // The schedule can add one.
    ensure!(found.starts_with("full ") && found.contains("incr"), "the backups are {found}");
    Ok(())
}

fn check_no_secret(nodes: &[&Node], printed: &str) -> Result<()> {
    for node in nodes {
        let documents = ["/patroni", "/config", "/metrics", "/diagnostics", "/ui/state"]
            .map(|path| node.get(path).map(|it| it.text));
        let commands = [
            node.cli(&["show-config"])?.text,
            node.cli(&["doctor", "-v"])?.text,
            node.sh("ps -ww -eo args")?,
        ];
        let keys = deployment::etcdctl(node, &["get", "--prefix", "/"])?.checked()?;
        let all = [
            documents.into_iter().collect::<Result<String>>()?,
            commands.concat(),
            keys,
            node.log(),
            node.postgres_log(),
        ]
        .concat()
            + printed;
        ensure!(!all.contains(&ENCRYPTION_KEY[..8]) && !all.contains(S3_SECRET), "{node:?} shows a secret");
    }
    Ok(())
}

/// Loses the primary's host while pgBackRest copies files. The command on a standby must see the backup through.
fn fail_over_during_backup(cluster: &Cluster, nodes: &[&Node]) -> Result<Node> {
    let old = cluster.wait_healthy()?;
    let standby = *nodes.iter().find(|node| ***node != old).context("no standby")?;
    let freeze = old.spawn(&["sh", "-c", fixture::FREEZE_BACKUP])?;
    let backup =
        standby.spawn(&[&standby.program(), "backup", "run", "--full", "-c", &standby.config_file()])?;
    freeze.wait(TIMEOUT)?.checked()?;
    old.crash()?;
    println!("{}", backup.wait(TIMEOUT)?.checked()?);
    ensure!(types(standby)? == "full full", "the backups are {}", types(standby)?);
    old.start()?;
    cluster.wait_healthy()
}

/// The manual's steps under pgbench, from the setup to the loss of all hosts.
pub(crate) fn by_the_manual(cluster: &Cluster, is_s3: bool) -> Result<()> {
    let ((ledger, [a, b, c]), client) = (fixture::start(cluster)?, cluster.client());
    let repository =
        if is_s3 { Repository::s3(cluster)?.encrypted(cluster)? } else { Repository::directory(cluster)? };
    fixture::create_pgbench(&client, &a, 10)?;
    let (nodes, application) = ([&a, &b, &c], fixture::application(&[&a, &b, &c]));
    let pgbench = r#"pgbench -n -c2 -R50 -T3600 "$0""#;
    let reconnecting =
        client.spawn(&["sh", "-c", &format!("while :; do {pgbench}; sleep 0.2; done"), &application])?;
    let writer = ledger.keep_writing(&nodes)?;
    let printed = repository.set_up(&b, &[])?.checked()?;
    println!("{printed}");
    let primary = fail_over_during_backup(cluster, &nodes)?;
    drop(reconnecting);

    let mut steady = client.spawn(&["sh", "-c", pgbench, &application])?;
    let standby = *nodes.iter().find(|node| ***node != primary).context("no standby")?;
    drop_and_recover(&primary, standby)?;
    println!("{}", standby.cli(&["backup", "verify"])?.checked()?);
    ensure!(steady.is_running() && !steady.text().contains("abort"), "a write has failed: {}", steady.text());
    println!("{}", a.cli(&["backup", "list"])?.checked()?);
    check_no_secret(&nodes, &printed)?;

    primary.cli(&["edit-config", "--force", "-p", "work_mem=7MB"])?.checked()?;
    drop((steady, writer));
    ledger.write(&primary)?;
    // Nothing but archive_timeout completes the last segment.
    std::thread::sleep(Duration::from_secs(65));
    for node in nodes {
        node.crash()?;
        node.sh("find . -mindepth 1 -delete")?;
    }
    recreate(cluster, &repository, &ledger)
}

fn recreate(cluster: &Cluster, repository: &Repository, ledger: &Ledger) -> Result<()> {
    let [a, b] = cluster.nodes();
    println!("{}", repository.init(&a, &[])?.checked()?);
    a.start()?;
    a.wait_ok("/primary")?;
    let missing = ledger.missing(&a)?.len();
    println!("  the new cluster lacks {missing} of {} acknowledged rows", ledger.acknowledged()?.len());
    ensure!(missing == 0 && a.sql("SHOW work_mem")? == "7MB", "rows or the dynamic configuration are lost");
    fixture::add(&b, &a)?;
    wait_until("the new cluster takes a backup by itself", TIMEOUT, || Ok(types(&b)?.starts_with("full")))?;
    b.cli(&["backup", "verify"])?.checked()?;
    wait_finding(&b, "")
}

/// Hand-written files give a schedule, which continues over a switchover, with retention and verifications.
pub(super) fn schedule(cluster: &Cluster) -> Result<()> {
    let repository = Repository::directory(cluster)?;
    let retention = json!({"repo1-retention-full-type": "count", "repo1-retention-full": 2});
    cluster.dcs(json!({"primacy": {"backup": {"repository": repository.location, "encrypted": true, "full_every": "60s",
        "incremental_every": "20s", "options": retention}}}));
    cluster.configure(json!({"primacy": {"backup_secrets": {"encryption_key": ENCRYPTION_KEY}}}));
    let [a, b] = cluster.start()?;
    // The primary would verify a backup that ends before the standby runs.
    a.cli(&["edit-config", "--force", "--set", "primacy.backup.verify_every=1h"])?.checked()?;
    wait_until("a standby verifies a backup", TIMEOUT, || Ok(b.log().contains("pass pg_amcheck")))?;
    let first = fixture::list(&b)?["backups"][0]["label"].take();
    cluster.switchover(&a, &b)?;
    wait_until("the first backup expires", 3 * TIMEOUT, || {
        Ok(fixture::list(&a)?["backups"][0]["label"] != first)
    })?;
    let listing = fixture::list(&a)?;
    let backups = listing["backups"].as_array().context("no backups")?;
    let slots: Vec<_> = backups.iter().filter_map(|backup| Some(backup["began"].as_i64()? / 20)).collect();
    ensure!(slots.is_sorted_by(|earlier, later| earlier < later), "an interval has two backups: {listing}");
    ensure!(types(&a)?.contains("incr") && !a.log().contains("pass pg_amcheck"), "{listing}");
    let metrics = a.get("/metrics")?.text;
    ensure!(
        ["age", "verification_age"]
            .iter()
            .all(|it| metrics.contains(&format!("primacy_backup_{it}_seconds{{"))),
        "{metrics}"
    );
    Ok(())
}

/// A cluster that is created beside the living one leaves that one's stanza alone.
pub(crate) fn second_cluster(cluster: &Cluster) -> Result<()> {
    let ((ledger, [old]), [_, new, third]) = (fixture::start(cluster)?, cluster.nodes());
    let repository = Repository::directory(cluster)?.encrypted(cluster)?;
    repository.set_up(&old, &[])?.checked()?;
    std::thread::sleep(Duration::from_secs(1));
    old.sql(CREATE)?;
    let before = now(&old)?;
    old.sql("DROP TABLE orders")?;
    old.cli(&["backup", "run"])?.checked()?;
    refused(deployment::init(&new, &["--from-backup", &repository.location])?, "it is encrypted")?;
    repository.init(&new, &["--to", &before])?.checked()?;
    new.start()?;
    new.wait_sql(COUNT, "1000")?;
    wait_until("the new cluster takes a backup", TIMEOUT, || Ok(types(&new)?.starts_with("full")))?;
    let foreign =
        old.sh(&format!("find '{}/archive/main' -name '0*' ! -name '00000001*'", repository.location))?;
    ensure!(foreign.is_empty(), "the living cluster's archive has {foreign}");
    refused(new.cli(&["backup", "setup", "--force", "--stanza", "main"])?, "may still write")?;
    refused(repository.init(&third, &[])?, "with --stanza")?;
    ledger.write(&old)?;
    old.cli(&["backup", "verify"])?.checked()?;
    let copy = Copy::restore(&new, &[&before, "--stanza", "main"])?;
    ensure!(copy.sql(COUNT)? == "1000", "the copy from the former stanza is wrong");
    copy.discard()
}

/// A copy reaches each kind of target, and touches neither a tablespace nor a publisher nor the archive.
pub(super) fn isolation(cluster: &Cluster) -> Result<()> {
    let (_, [a]) = fixture::start(cluster)?;
    let space = |name: &str| {
        a.sh(&format!("mkdir {name}; realpath {name}"))
            .and_then(|dir| a.sql(&format!("CREATE TABLESPACE {name} LOCATION '{dir}'")))
    };
    space("early")?;
    a.sql("CREATE TABLE orders (id int) TABLESPACE early")?;
    a.sql(
        "CREATE SUBSCRIPTION feed CONNECTION 'host=127.0.0.1 port=1' PUBLICATION feed WITH (connect = false)",
    )?;
    a.sql("ALTER SUBSCRIPTION feed ENABLE")?;
    let repository = Repository::directory(cluster)?;
    repository.set_up(&a, &[])?.checked()?;
    let insert = || a.sql("INSERT INTO orders VALUES (1)");
    insert()?;
    let lsn = a.sql("SELECT pg_current_wal_insert_lsn()")?;
    for name in ["it's a point", "it's a point", "other"] {
        insert()?;
        a.sql(&format!("SELECT pg_create_restore_point($${name}$$)"))?;
        a.sql("SELECT pg_switch_wal()")?;
    }
    a.cli(&["backup", "run"])?.checked()?;
    for (target, rows) in [(lsn.as_str(), "1"), ("it's a point", "3"), ("latest", "4")] {
        let copy = Copy::restore(&a, &[target])?;
        ensure!(copy.sql(COUNT)? == rows, "the copy at {target} has {} rows", copy.sql(COUNT)?);
        copy.sql("TRUNCATE orders; CHECKPOINT; SELECT pg_switch_wal(), pg_sleep(1)")?;
        let workers = copy.sql(
            "SELECT count(*) FROM pg_stat_activity WHERE backend_type ~ 'logical|archiver|autovacuum'",
        )?;
        ensure!(workers == "0", "the copy runs {workers} workers");
        copy.discard()?;
    }
    space("late")?;
    a.sql("CREATE TABLE later TABLESPACE late AS SELECT 1 AS id; UPDATE later SET id = 2")?;
    let too_soon = now(&a)?;
    a.sql("UPDATE later SET id = 3; CHECKPOINT")?;
    wait_until("the tablespace is backed up", TIMEOUT, || Ok(types(&a)?.matches("incr").count() >= 2))?;
    let contents = || a.sh("find early late -type f | sort | xargs sha1sum");
    let before = contents()?;
    refused(a.cli(&["restore", "--to", &too_soon])?, "a tablespace was created after backup")?;
    let copy = Copy::restore(&a, &["latest"])?;
    ensure!(copy.sql("TABLE later")? == "3", "the new tablespace was not restored");
    copy.discard()?;
    ensure!(contents()? == before && a.sql(COUNT)? == "4", "a live tablespace has changed");
    let histories =
        a.sh(&format!("find '{}' -name '*.history' -type f; ls data.copies", repository.location))?;
    ensure!(histories.is_empty(), "a copy has left {histories}");
    Ok(())
}
