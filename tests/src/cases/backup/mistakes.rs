//! Bad input and broken repositories. Each gives an error with its remedy, and the cluster keeps its primary.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::fixture::{self, Copy, Repository, as_root, now, types, wait_finding};
use crate::cases::harness::{Cluster, Node, Output, TIMEOUT, wait_until};
use crate::cluster::deployment;

fn refused(output: Output, expected: &str) -> Result<()> {
    println!("  {}", output.text.split_once("primacy: ").map_or(output.text.as_str(), |(_, error)| error));
    deployment::refused(output, expected)
}

fn start_time(node: &Node) -> Result<String> {
    node.sql("SELECT pg_postmaster_start_time(), pg_is_in_recovery()")
}

/// `backup setup` is refused, interrupted and repeated.
pub(super) fn setup(cluster: &Cluster) -> Result<()> {
    let (_, [a, b]) = fixture::start(cluster)?;
    let (repository, started) = (Repository::directory(cluster)?.encrypted(cluster)?, start_time(&a)?);
    let setup = |more: &[&str]| a.cli(&[&["backup", "setup", "--force"], more].concat());
    refused(a.cli(&["backup", "run"])?, "no managed backups")?;
    refused(setup(&[])?, "--repository: missing")?;
    refused(setup(&["--repository", "/nowhere"])?, "is not a directory")?;
    refused(setup(&["--repository", "/usr"])?, "cannot write to /usr")?;

    let private = format!("mount -t tmpfs -o mode=1777 tmpfs '{}'", repository.location);
    as_root(&b, &private)?;
    refused(repository.set_up(&a, &[])?, "is not shared")?;
    as_root(&b, &format!("umount '{}'", repository.location))?;

    b.sh("printf '#!/bin/sh\\necho pgBackRest 2.38\\n' > old; chmod +x old")?;
    as_root(&b, &format!("mount --bind {}/old /usr/bin/pgbackrest", b.home().display()))?;
    refused(repository.set_up(&a, &[])?, "h2: pgBackRest 2.38 is too old")?;
    as_root(&b, "umount /usr/bin/pgbackrest")?;

    let other = format!(
        "--repo1-path='{}' --stanza=other --pg1-path=$HOME/other --log-level-file=off --lock-path=$HOME",
        repository.location
    );
    a.sh(&format!("initdb -N other; pgbackrest {other} --no-online stanza-create"))?;
    refused(
        setup(&["--repository", &repository.location, "--stanza", "other"])?,
        "belongs to another cluster",
    )?;

    for option in ["compress-type=zstd", "proces-max=2"] {
        refused(repository.set_up(&a, &["--pgbackrest-option", option])?, "does not accept an option")?;
    }

    a.sql("ALTER SYSTEM SET archive_command = 'wal-g wal-push %p'")?;
    refused(repository.set_up(&a, &[])?, "has its own archive_command")?;
    a.sql("ALTER SYSTEM RESET archive_command")?;
    ensure!(
        start_time(&a)? == started && !a.cli(&["show-config"])?.text.contains("backup"),
        "the cluster was changed"
    );

    println!("  the command is killed during the rolling restart");
    let command = [
        &a.program(),
        "backup",
        "setup",
        "--force",
        "-c",
        &a.config_file(),
        "--repository",
        &repository.location,
    ];
    let job = a.spawn(&[&command[..], &[&repository.access[0], &repository.access[1]]].concat())?;
    wait_until("a standby restarts", TIMEOUT, || Ok(job.text().contains("restarting the standby")))?;
    drop(job);
    wait_finding(&a, "archive_mode needs a restart")?;
    setup(&[])?.checked()?;
    wait_finding(&a, "")?;

    a.sh("echo wrong > wrong.key")?;
    refused(setup(&["--encryption-key-file", "wrong.key"])?, "the encryption key is wrong")?;
    a.cli(&["backup", "run"])?.checked()?;

    println!("  the file system is no longer mounted on the primary");
    let primary = cluster.wait_healthy()?;
    as_root(&primary, &private)?;
    refused(a.cli(&["backup", "run"])?, "mount the repository on this host")?;
    wait_finding(&a, "backup.repository\tcritical")?;
    as_root(&primary, &format!("[ -z \"$(ls '{0}')\" ]; umount '{0}'", repository.location))?;
    a.cli(&["backup", "run"])?.checked()?;
    wait_finding(&a, "")
}

/// `restore` and `backup verify` with bad targets, too little space, a gap and damaged data.
pub(super) fn restore(cluster: &Cluster) -> Result<()> {
    let (ledger, [a]) = fixture::start(cluster)?;
    let repository = Repository::directory(cluster)?;
    repository.set_up(&a, &[])?.checked()?;
    let (started, restore) = (start_time(&a)?, |more: &[&str]| a.cli(&[&["restore", "--to"], more].concat()));
    refused(restore(&["2027-01-01 12:00"])?, "time zone")?;
    refused(restore(&["2020-01-01 12:00Z"])?, "the earliest target is")?;
    refused(restore(&["2099-01-01 12:00Z"])?, "is in the future")?;
    refused(restore(&["FF/0"])?, "the archived WAL ends before it")?;
    a.sql("SELECT pg_create_restore_point('release')")?;
    refused(restore(&["relaese"])?, "the newest ones are [\"release\"]")?;
    refused(a.cli(&["restore", "--discard", "../data"])?, "no finished copy named")?;
    a.sh("mkdir small elsewhere")?;
    as_root(&a, &format!("mount -t tmpfs -o size=70m,mode=1777 tmpfs {}/small", a.home().display()))?;
    refused(restore(&["latest", "--dir", "small"])?, "too little space")?;
    refused(a.cli(&["backup", "verify", "--dir", "small"])?, "too little space")?;
    refused(a.cli(&["backup", "verify", "--dir", "/nowhere"])?, "could not create")?;
    wait_finding(&a, "")?;
    Copy::restore(&a, &["latest", "--dir", "elsewhere"])?.discard()?;

    println!("  a segment is deleted from the archive");
    let switch = || ledger.write(&a).and_then(|_| a.sql("SELECT pg_walfile_name(pg_switch_wal())"));
    let (lost, later) = (switch()?, switch()?);
    let find = |segment: &str, action: &str| {
        a.sh(&format!("find '{}' -name '{segment}-*' {action}", repository.location))
    };
    wait_until("both are archived", TIMEOUT, || Ok(!find(&later, "")?.is_empty()))?;
    find(&lost, "-delete")?;
    let gap = format!("gap at segment {lost}");
    refused(restore(&[&now(&a)?])?, &gap)?;
    refused(a.cli(&["backup", "verify"])?, &gap)?;
    ensure!(fixture::list(&a)?["recoverable"][0]["missing_segment"] == lost, "the list shows no gap");
    wait_finding(&a, "backup.verification\tcritical")?;
    a.cli(&["backup", "run"])?.checked()?;
    a.cli(&["backup", "verify"])?.checked()?;
    wait_until("doctor reports only the closed gap", TIMEOUT, || {
        let found = fixture::findings(&a)?;
        ensure!(found.starts_with("backup.recoverable\twarning") && found.lines().count() == 1, "{found}");
        Ok(true)
    })?;

    println!("  an index no longer agrees with its order");
    a.sql("CREATE TABLE damaged AS SELECT generate_series(-99, 99) AS id; CREATE INDEX ON damaged (id)")?;
    a.sql("UPDATE pg_index SET indoption = '1' WHERE indrelid = 'damaged'::regclass")?;
    refused(a.cli(&["backup", "verify"])?, "damaged_id_idx")?;
    let left = a.sh("ls data.copies small elsewhere | grep -c 20 || :")?;
    ensure!(
        left == "0" && start_time(&a)? == started,
        "{left} copies are left, or the primary has restarted"
    );
    Ok(())
}

/// A backup that fills the repository is removed, so that archiving continues.
pub(crate) fn full_repository(cluster: &Cluster) -> Result<()> {
    let (ledger, [a]) = fixture::start(cluster)?;
    let repository = Repository::directory(cluster)?;
    as_root(&a, &format!("mount -t tmpfs -o size=300m,mode=1777 tmpfs '{}'", repository.location))?;
    a.sql("CREATE TABLE noise AS SELECT gen_random_uuid() FROM generate_series(1, 1000000)")?;
    // A later autovacuum would write the whole table to the WAL, which alone would fill the repository.
    a.sql("VACUUM (FREEZE, ANALYZE) noise")?;
    repository.set_up(&a, &[])?.checked()?;
    let started = start_time(&a)?;
    wait_until(
        "no WAL is pending",
        TIMEOUT,
        || Ok(a.get("/patroni")?.body["archive"]["pending_files"] == 0),
    )?;
    as_root(
        &a,
        &format!("mount -o remount,size=$(($(du -sm '{0}' | cut -f1) + 8))m '{0}'", repository.location),
    )?;
    refused(a.cli(&["backup", "run", "--full"])?, "a volume is full")?;
    wait_finding(&a, "backup.results\twarning")?;
    ensure!(
        a.get("/metrics")?
            .text
            .lines()
            .any(|line| line.starts_with("primacy_backup_failures{") && line.ends_with(" 1"))
    );
    ledger.write(&a)?;
    a.cli(&["backup", "verify"])?.checked()?;
    ensure!(
        types(&a)?.starts_with("full") && start_time(&a)? == started,
        "the backup is gone, or the primary has restarted"
    );
    Ok(())
}

/// The S3 server refuses the credentials, and later is down during a failover.
pub(crate) fn s3_outage(cluster: &Cluster) -> Result<()> {
    let (ledger, [a, b, c]) = fixture::start(cluster)?;
    let mut repository = Repository::s3(cluster)?;
    let setup = |location: &str, access: &[String]| {
        let access = access.iter().map(String::as_str);
        a.cli(
            &["backup", "setup", "--force", "--repository", location]
                .into_iter()
                .chain(access)
                .collect::<Vec<_>>(),
        )
    };
    let with = |at: usize, value: &str| {
        [&repository.access[..at], &[value.to_owned()], &repository.access[at + 1..]].concat()
    };
    a.sh("printf 'aws_access_key_id=backups\\naws_secret_access_key=wrong\\n' > wrong")?;
    refused(setup(&repository.location, &with(5, "wrong"))?, "refuses access")?;
    refused(
        setup(&repository.location, &with(1, &repository.access[1].replace("8333", "8334")))?,
        "cannot reach s3://",
    )?;
    refused(setup(&repository.location, &with(3, "tls/ca.crt"))?, "certificate is not trusted")?;
    refused(setup(&repository.location, &repository.access[..4])?, "no S3 credentials")?;
    repository.set_up(&a, &[])?.checked()?;

    let writer = ledger.keep_writing(&[&a, &b, &c])?;
    repository.server = None;
    refused(a.cli(&["backup", "run"])?, "cannot reach s3://")?;
    let old = cluster.wait_healthy()?;
    let began = std::time::Instant::now();
    old.crash()?;
    let primary = cluster.wait_primary()?;
    ledger.write(&primary)?;
    println!("  the failover without the repository took {:.1} s", began.elapsed().as_secs_f64());
    old.start()?;
    std::thread::sleep(Duration::from_secs(5));
    repository.start_server(cluster)?;
    cluster.wait_healthy()?;
    drop(writer);
    primary.cli(&["backup", "run"])?.checked()?;
    let copy = Copy::restore(&old, &["latest"])?;
    ensure!(
        copy.sql("SELECT count(*) FROM ledger")? == primary.sql("SELECT count(*) FROM ledger")?,
        "the copy lacks rows"
    );
    ensure!(ledger.missing(&primary)?.is_empty(), "acknowledged rows are lost");
    copy.discard()
}
