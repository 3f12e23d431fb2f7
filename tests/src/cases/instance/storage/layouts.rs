//! Each layout goes through a clone, a failover, a rewind and a re-clone.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Cluster, Node, Signal, TIMEOUT, Target, Tool, wait_until};
use crate::cluster::mounts::{as_root, mount_ext4, mount_private, private_home};
use crate::lab::logs::events;

/// The work directory of a data directory or tablespace.
const WORK: &str = ".primacy/pgsql_tmp";

pub(super) fn small_wal(cluster: &Cluster) {
    cluster.configure(json!({ "bootstrap": { "initdb": [{ "wal-segsize": "1" }] } }));
}

/// Adds a row to the table `t`, and waits until the standby has the same rows as the primary.
pub(super) fn replicates(primary: &Node, standby: &Node) -> Result<()> {
    primary.sql("INSERT INTO t VALUES (1)")?;
    standby.wait_sql("SELECT count(*) FROM t", &primary.sql("SELECT count(*) FROM t")?)
}

/// Powers the primary off after a commit that its successor has not received.
pub(super) fn fail_over(cluster: &Cluster, primary: &Node, successor: &Node) -> Result<()> {
    cluster.wait_healthy()?;
    replicates(primary, successor)?;
    cluster.wait_electable(&[successor])?;
    primary.sh(&format!("kill -STOP {}", primary.sql("SELECT pid FROM pg_stat_replication")?))?;
    primary.sql("INSERT INTO t VALUES (-1)")?;
    primary.crash()?;
    successor.wait_ok("/primary")
}

/// Starts a diverged former primary, which must be rewound and not re-cloned. If the rewind has quarantined a copy, that is
/// checked and deleted.
fn rewind(node: &Node, leader: &Node) -> Result<()> {
    let counts = || {
        let log = node.log();
        (events(&log).filter(|event| event.name == "rewound").count(), log.matches("clone finished").count())
    };
    let (rewinds, clones) = counts();
    let offset = node.log().len();
    node.start()?;
    node.wait_ok("/replica")?;
    replicates(leader, node)?;
    ensure!(counts() == (rewinds + 1, clones), "{node:?} was not rewound");
    if let Some((_, rest)) = node.log()[offset..].split_once("The data directory was copied to ") {
        let copy = Path::new(rest.split([' ', '"', '\n']).next().unwrap_or_default());
        let script = r#"set -e; test -d "$1/pg_wal/archive_status"; test ! -L "$1/pg_wal"
            test -z "$(find "$1/pg_tblspc" -lname '/*')"; rm -r "$1" "$1.json""#;
        as_root(node, script, &[copy])?;
    }
    node.wait_sql("SELECT count(*) FROM t WHERE n < 0", "0")
}

fn reinit(node: &Node, leader: &Node) -> Result<()> {
    node.cli(&["reinit", "--force", "--wait"])?.checked()?;
    replicates(leader, node)
}

/// The number of files at `dir/pattern`, as the node sees them.
fn count(node: &Node, dir: &Path, pattern: &str) -> Result<usize> {
    let script = format!("cd \"$1\"; for path in {pattern}; do [ ! -e \"$path\" ] || echo found; done");
    Ok(as_root(node, &script, &[dir])?.lines().count())
}

/// The data directory, a tablespace and the WAL directory are mount points in directories that belong to root.
pub(super) fn mount_points(cluster: &Cluster) -> Result<()> {
    let [a, b] = cluster.nodes();
    let root = a.home().parent().unwrap_or(Path::new("/")).with_file_name("mnt");
    let [data, space, wal] = ["data", "space=1", "wal"].map(|name| root.join(name));
    let mount = |node: &Node| {
        private_home(node)?;
        [(&data, 400), (&space, 40), (&wal, 150)]
            .iter()
            .try_for_each(|(path, size)| mount_ext4(node, path, *size))
    };
    let archive = cluster.archive(Tool::Cp)?;
    cluster.configure(json!({
        "bootstrap": { "initdb": [{ "wal-segsize": "1" }, { "waldir": wal }] },
        "postgresql": { "data_dir": data, "basebackup": [{ "waldir": wal }] },
    }));
    [&a, &b].into_iter().try_for_each(mount)?;
    cluster.start::<1>()?;
    a.sql(&format!("CREATE TABLESPACE space LOCATION '{}'", space.display()))?;
    a.sql("CREATE TABLE t (n int) TABLESPACE space")?;
    cluster.start::<2>()?;
    replicates(&a, &b)?;
    reinit(&b, &a)?;
    let has_one_old_copy = |node: &Node| {
        let old = format!("{WORK}/data.aside-*");
        let parts =
            ["PG_VERSION", "pg_tblspc/*/PG_*", "pg_wal/archive_status"].map(|it| format!("{old}/{it}"));
        let found = (count(node, &data, &parts.join(" "))?, count(node, &space, &format!("{old}/PG_*"))?);
        ensure!(found == (3, 1), "{node:?} has {found:?} parts of old data directories");
        Ok(())
    };
    has_one_old_copy(&b)?;

    // A rewind copies no quarantined data from its source, and deletes none of its own.
    fail_over(cluster, &a, &b)?;
    mount(&a)?;
    // Each host has another major version in the tablespace location, and a file of its own beside the WAL.
    let own =
        |node: &Node| format!("{}/PG_13_{node:?} {}/pg_wal/of-{node:?}", space.display(), data.display());
    [&a, &b].into_iter().try_for_each(|node| node.sh(&format!("mkdir {}", own(node))).map(drop))?;
    rewind(&a, &b)?;
    let found = (count(&a, &data, &own(&a))?, count(&a, &data, &own(&b))?);
    ensure!(found == (2, 0), "h1 has {found:?} of its own entries and the source's");
    ensure!(count(&a, &data, &format!("{WORK}/data.aside-*"))? == 0, "the rewind copied quarantined data");
    fail_over(cluster, &b, &a)?;
    mount(&b)?;
    rewind(&b, &a)?;
    has_one_old_copy(&b)?;

    for node in [&a, &b] {
        let location = "SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname = 'space'";
        ensure!(
            Path::new(&node.sql(location)?) == space && Path::new(&node.sql("SHOW data_directory")?) == data
        );
        ensure!(Path::new(&as_root(node, "realpath \"$1/pg_wal\"", &[&data])?) == wal.join("pg_wal"));
    }
    // The agent archives history files from its work directory.
    let history = format!("{:08X}.history", a.get("/patroni")?.body["timeline"].as_u64().unwrap_or(0));
    wait_until("the history file is archived", TIMEOUT, || Ok(archive.files().contains(&history)))
}

/// An existing cluster lives directly in a mount point beside `lost+found`, and `pg_wal` is a mount point inside it.
pub(super) fn cluster_in_mount_point(cluster: &Cluster) -> Result<()> {
    let [a, b] = cluster.nodes();
    let mount = |node: &Node| {
        mount_ext4(node, &node.data(), 300)?;
        mount_ext4(node, &node.data().join("pg_wal"), 150)
    };
    [&a, &b].into_iter().try_for_each(mount)?;
    a.sh("initdb -N -k --wal-segsize=1 -D made && cp -a made/. data && rm -r made && chmod 0700 data")?;
    a.cli(&["adopt", "--accept-loss"])?.checked()?;
    cluster.start::<2>()?;
    a.sql("CREATE TABLE t AS SELECT generate_series(1, 300000) n")?;
    fail_over(cluster, &a, &b)?;
    mount(&a)?;
    rewind(&a, &b)?;

    // The power fails during a re-clone, which the slow transfer keeps from finishing first.
    a.configure(json!({ "postgresql": { "basebackup": [{ "max-rate": "2M" }] } }));
    a.cli(&["reload", "--force"])?.checked()?;
    a.cli(&["reinit", "--force"])?.checked()?;
    let unfinished = format!("{WORK}/data.new-*/data/base");
    wait_until("the clone has begun", TIMEOUT, || Ok(count(&a, &a.data(), &unfinished)? == 1))?;
    a.crash()?;
    mount(&a)?;
    ensure!(count(&a, &a.data(), "PG_VERSION")? == 0, "half a clone looks like a data directory");
    a.configure(json!({ "postgresql": { "basebackup": null } }));
    a.start()?;
    replicates(&b, &a)?;
    ensure!(
        count(&a, &a.data(), &unfinished)? == 0
            && a.sh("mountpoint data/pg_wal && ! test -L data/pg_wal").is_ok()
    );
    // The old data has kept its WAL, so a server can start on it.
    let old = format!("data/{WORK}/data.aside-*[0-9]");
    let query = "echo 'SELECT count(*) > 300000 AS complete FROM t'";
    let answer = a.sh(&format!("rm {old}/standby.signal; {query} | postgres --single -D {old} postgres"))?;
    ensure!(answer.contains("complete = \"t\""), "{answer}");
    Ok(())
}

/// Only the data directory belongs to `postgres`. One member has a usable home directory, and the other has none.
pub(super) fn parent_owned_by_root(cluster: &Cluster) -> Result<()> {
    let [a, b] = cluster.nodes();
    small_wal(cluster);
    let home = private_home(&a)?;
    let lock_home = |node: &Node| as_root(node, "chown root: \"$1\"", &[&private_home(node)?]);
    lock_home(&b)?;
    for node in [&a, &b] {
        as_root(node, "install -d -o postgres data; chown root: .", &[])?;
    }
    cluster.start::<2>()?;
    a.sql("CREATE TABLE t (n int)")?;
    reinit(&b, &a)?;
    for (old, new) in [(&a, &b), (&b, &a)] {
        fail_over(cluster, old, new)?;
        private_home(old)?;
        rewind(old, new)?;
    }
    ensure!(count(&a, &home, ".local/state/primacy/*.run/primacy.json")? == 1);
    ensure!(count(&b, &b.data().join(WORK), "data.run/primacy.json data.aside-*/PG_VERSION")? == 2);
    for node in [&a, &b] {
        ensure!(node.sh("ls -A")? == "data");
        // Root finds the journal in the same run directory.
        as_root(node, "\"$1\" explain -c \"$2\"", &[node.program().as_ref(), node.config_file().as_ref()])?;
    }
    Ok(())
}

/// The paths are too long for a socket address, and contain characters that lists and shells treat specially.
pub(super) fn long_and_odd_paths(cluster: &Cluster) -> Result<()> {
    let [a, b] = cluster.nodes();
    small_wal(cluster);
    let name = "it's \"odd\", $x %p\\";
    let data = |node: &Node| -> PathBuf { node.home().join("long".repeat(40)).join(name) };
    let script = "sh -c 'psql -d \"$0\" -c \"CREATE TABLE t (n int)\"'";
    cluster.configure(json!({ "bootstrap": { "post_bootstrap": script } }));
    a.configure(json!({ "postgresql": { "data_dir": data(&a) } }));
    b.configure(
        json!({ "postgresql": { "data_dir": data(&b) }, "primacy": { "run_dir": b.home().join(name) } }),
    );
    cluster.start::<2>()?;
    a.wait_sql("SELECT count(*) FROM t", "0")?;
    fail_over(cluster, &a, &b)?;
    rewind(&a, &b)?;
    reinit(&a, &b)?;
    // A new agent finds the running guard and server.
    let started = a.sql("SELECT pg_postmaster_start_time()")?;
    let agent = a.processes()?.agent;
    a.signal(&[Target::Agent], Signal::Kill)?;
    wait_until("a new agent", TIMEOUT, || Ok(a.processes()?.agent.is_some_and(|it| Some(it) != agent)))?;
    cluster.wait_healthy()?;
    ensure!(a.sql("SELECT pg_postmaster_start_time()")? == started, "PostgreSQL was restarted");
    cluster.switchover(&b, &a)?;
    replicates(&a, &b)?;
    ensure!(count(&b, &b.home().join(name), "primacy.json")? == 1, "primacy.run_dir is not used");
    Ok(())
}

/// Gives the node its own directories for Debian's tools.
pub(crate) fn private_debian_dirs(node: &Node) -> Result<()> {
    as_root(node, "mkdir -p /run/postgresql", &[])?;
    let dirs = ["/etc/postgresql", "/var/log/postgresql", "/run/postgresql"];
    dirs.iter().try_for_each(|dir| mount_private(node, Path::new(dir)))
}

/// Runs `pg_createcluster`, sets `work_mem` in `conf.d`, and returns the cluster's version and name.
fn create_debian_cluster(cluster: &Cluster, node: &Node, name: &str, memory: &str) -> Result<String> {
    // `pg_createcluster` knows only Debian's own packages.
    let major = node.sh("ls /usr/lib/postgresql | sort -n | tail -1")?;
    let etc = format!("/etc/postgresql/{major}/{name}");
    private_debian_dirs(node)?;
    as_root(node, &format!("pg_createcluster {major} {name} -p 5432 -d \"$1\" -- -N -k"), &[&node.data()])?;
    node.sh(&format!("echo 'work_mem = {memory}' > {etc}/conf.d/memory.conf"))?;
    node.configure(json!({ "postgresql": { "config_dir": etc } }));
    cluster.configure(json!({ "postgresql": { "bin_dir": format!("/usr/lib/postgresql/{major}/bin") } }));
    Ok(format!("{major} {name}"))
}

/// A cluster from `pg_createcluster` is adopted with its data and settings, and is cloned to a member without `/etc`.
pub(super) fn debian_adoption(cluster: &Cluster) -> Result<()> {
    let [a, b] = cluster.nodes();
    let name = create_debian_cluster(cluster, &a, "main", "5MB")?;
    let control = format!("pg_ctlcluster --skip-systemctl-redirect {name}");
    a.sh(&format!("{control} start; psql -h /run/postgresql -c 'CREATE TABLE t (n int)'; {control} stop"))?;
    let adopted = a.cli(&["adopt", "--accept-loss"])?.checked()?;
    ensure!(adopted.contains("pg_dropcluster") && adopted.contains("adopt --unregister"), "{adopted}");
    a.cli(&["adopt", "--unregister"])?.checked()?;
    ensure!(a.sh("pg_lsclusters --no-header")?.is_empty(), "the cluster is still registered");
    cluster.start::<2>()?;
    fail_over(cluster, &a, &b)?;
    private_debian_dirs(&a)?;
    rewind(&a, &b)?;
    a.wait_sql("SHOW work_mem", "5MB")
}

/// `pg_createcluster` has made a different configuration on two members, and the third has none.
pub(super) fn debian_configuration(cluster: &Cluster) -> Result<()> {
    let [a, b, c] = cluster.nodes();
    for (node, name, memory) in [(&a, "main", "5MB"), (&b, "other", "6MB")] {
        create_debian_cluster(cluster, node, name, memory)?;
        node.sh("rm -r data")?;
    }
    let checksums = "find /etc/postgresql -type f | sort | xargs cat | cksum";
    let before = a.sh(checksums)?;

    // The configuration of another cluster would make PostgreSQL run on that cluster's data.
    b.configure(json!({ "postgresql": { "data_dir": b.home().join("elsewhere") } }));
    let refusal = b.try_run(&[&b.program(), "validate", &b.config_file()])?;
    ensure!(!refusal.success && refusal.text.contains("data_directory is"), "{}", refusal.text);
    b.configure(json!({ "postgresql": { "data_dir": b.data() } }));

    cluster.start::<2>()?;
    a.sql("CREATE TABLE t (n int)")?;
    fail_over(cluster, &a, &b)?;
    private_debian_dirs(&a)?;
    rewind(&a, &b)?;
    reinit(&a, &b)?;
    c.start()?;
    replicates(&b, &c)?;
    for (node, expected) in [(&a, "5MB"), (&b, "6MB"), (&c, "4MB")] {
        ensure!(
            node.sql("SHOW work_mem")? == expected
                && Path::new(&node.sql("SHOW data_directory")?) == node.data()
        );
    }
    ensure!(a.sql("SHOW ssl")? == a.sh("grep -qr '^ssl = on' /etc/postgresql && echo on || echo off")?);
    ensure!(a.sh(checksums)? == before, "the agent has written to /etc/postgresql");
    Ok(())
}
