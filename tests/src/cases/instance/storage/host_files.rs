//! Cases for the host's files in a data directory, and for a data directory that is emptied by hand.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};

/// Gives the node its own certificate, at PostgreSQL's default place.
fn create_certificate(node: &Node) -> Result<()> {
    node.sh(&format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={}.test \
         -keyout data/server.key -out data/server.crt; cp data/server.crt own.crt",
        node.name()
    ))
    .map(drop)
}

fn enable_tls(primary: &Node) -> Result<()> {
    primary.cli(&["edit-config", "--pg", "ssl=on", "--force"])?.checked().map(drop)
}

/// Waits until the node presents the certificate of [`create_certificate`].
fn wait_verified(node: &Node) -> Result<()> {
    let (name, address) = (node.name(), node.host.address());
    let check = format!(
        "openssl s_client -starttls postgres -connect {address}:5432 -CAfile own.crt -verify_return_error \
         -verify_hostname {name}.test < /dev/null"
    );
    wait_until("the node presents its own certificate", TIMEOUT, || node.sh(&check).map(|_| true))
}

/// A key and a directory of root, and a FIFO stay through a rewind, `reinit` and a replica method.
pub(super) fn survive(cluster: &Cluster) -> Result<()> {
    let [a, b] = cluster.start()?;
    for node in [&a, &b] {
        create_certificate(node)?;
        node.sh("mkfifo data/fifo")?;
        chown(node.data().join("server.key"), Some(0), None)?;
        fs::set_permissions(node.data().join("server.key"), fs::Permissions::from_mode(0o640))?;
        fs::create_dir(node.data().join("of-root"))?;
        fs::write(node.data().join("of-root/name"), node.name())?;
    }
    fs::write(b.data().join("secret"), "b")?;
    fs::set_permissions(b.data().join("secret"), fs::Permissions::from_mode(0o600))?;
    enable_tls(&a)?;
    wait_verified(&a)?;
    let describe = || a.sh("cd data; stat -c '%n %i %U %a' server.key fifo of-root; cat of-root/name");
    let before = describe()?;
    let check = || -> Result<()> {
        ensure!(cluster.wait_healthy()? == b);
        assert_eq!(describe()?, before);
        wait_verified(&a)
    };

    cluster.wait_electable(&[&b])?;
    a.sh("kill -STOP $(psql -XAtc 'SELECT pid FROM pg_stat_replication')")?;
    a.sql_in("postgres", &["SET synchronous_commit = local", "CREATE TABLE lost ()"])?;
    a.crash()?;
    b.wait_ok("/primary")?;
    a.start()?;
    check()?;
    ensure!(a.has_logged_event("rewinds") && !a.log().contains("moved the data directory aside"));

    // `pg_basebackup` cannot skip a file that the source cannot read.
    fs::remove_file(b.data().join("secret"))?;
    let reinit = || a.cli(&["reinit", &a.name(), "--force", "--wait"])?.checked();
    reinit()?;
    check()?;

    a.sh("printf '#!/bin/sh\\nexec pg_basebackup -c fast -D \"${3#*=}\" -d \"${4#*=}\"\\n' > method; chmod +x method")?;
    let method = json!({"command": a.home().join("method")});
    a.configure(json!({"postgresql": {"create_replica_methods": ["copy"], "copy": method}}));
    a.stop()?;
    a.start()?;
    check()?;
    reinit()?;
    ensure!(a.log().contains("running the method copy"));
    check()
}

/// The data directory of a running primary is emptied. The member returns with its own key, and its old WAL is kept.
pub(super) fn emptied(cluster: &Cluster) -> Result<()> {
    for node in cluster.nodes::<2>() {
        let wal = json!([{"waldir": node.home().join("wal")}]);
        node.configure(json!({"bootstrap": {"initdb": wal}, "postgresql": {"basebackup": wal}}));
    }
    let [a, b] = cluster.start()?;
    [&a, &b].into_iter().try_for_each(create_certificate)?;
    enable_tls(&a)?;
    wait_verified(&a)?;
    a.sql("CREATE TABLE t AS SELECT 42")?;
    b.wait_sql("TABLE t", "42")?;
    cluster.wait_electable(&[&b])?;
    wait_until("the key is copied", TIMEOUT, || {
        a.sh("grep -q server.key data.run/credentials.json").map(|_| true)
    })?;
    let segment = a.sql("SELECT pg_walfile_name(pg_current_wal_lsn())")?;
    a.sh("rm -rf data/*; touch data/patroni.dynamic.json data/pg_hba.primacy-new")?;
    b.wait_ok("/primary")?;
    ensure!(cluster.wait_healthy()? == b);
    a.wait_sql("TABLE t", "42")?;
    a.sh(&format!("test -L data/pg_wal; ls wal.aside-*/{segment}"))?;
    wait_verified(&a)
}
