//! Restores with Barman, which runs as the user postgres on the members' hosts and shares one catalog.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::json;

use super::{ROWS, asides, bootstrap_with, remove_cluster, replicas_with};
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};
use crate::lab::backup::switch_wal;
use crate::system::packages::{self, Requirement};

const PACKAGES: &[Requirement] = &[
    Requirement { package: "barman", program: "barman" },
    Requirement { package: "rsync", program: "rsync" },
];

pub(super) fn bootstrap_and_replica(c: &Cluster) -> Result<()> {
    packages::install_for(PACKAGES)?;
    let [a, b] = c.nodes();
    let home = c.client().home().display().to_string();
    let (barman, address) = (format!("barman -c {home}/barman.conf"), a.host.address());
    let settings = format!(
        "[barman]\nbarman_user = postgres\nbarman_home = {home}/barman\nlog_file = {home}/barman.log\n\
         [lab]\nconninfo = host={address} user=postgres dbname=postgres\nbackup_method = postgres\narchiver = on\n\
         streaming_conninfo = host={address} user=replicator password=lab-replication\nimmediate_checkpoint = true\n\
         path_prefix = {}\n",
        crate::system::postgres::bin_dir()?.display()
    );
    fs::write(format!("{home}/barman.conf"), settings)?;
    c.client().sh("mkdir -p barman/lab/incoming")?;
    let push = format!("cp %p {home}/barman/%f && mv {home}/barman/%f {home}/barman/lab/incoming/");
    c.parameters(json!({ "archive_mode": "on", "archive_command": push }));
    c.configure(json!({ "bootstrap": { "initdb": [{ "wal-segsize": "1" }] } }));
    let flush = |primary: &Node| {
        let segment = switch_wal(primary)?;
        wait_until("Barman has the segment", TIMEOUT, || {
            Ok(primary
                .sh(&format!("{barman} archive-wal lab; cat {home}/barman/lab/wals/xlog.db"))?
                .contains(&segment))
        })
    };

    c.start::<1>()?;
    a.sql("CREATE TABLE t AS SELECT 1 AS n")?;
    flush(&a)?;
    a.sh(&format!("{barman} backup lab"))?;
    a.sql_in(
        "postgres",
        &["INSERT INTO t VALUES (2)", "SELECT pg_create_restore_point('good')", "DELETE FROM t"],
    )?;
    flush(&a)?;
    let recover = |node: &Node, options: &str| {
        format!("{barman} recover {options} lab latest {}", node.data().display())
    };
    replicas_with(&b, json!({ "command": recover(&b, ""), "no_params": true }), &[]);
    b.start()?;
    c.wait_healthy()?;
    a.sql("INSERT INTO t VALUES (3)")?;
    b.wait_sql(ROWS, "3")?;
    ensure!(asides(&b)? == 0, "the standby was restored twice");

    remove_cluster(&[&a, &b])?;
    let command = recover(&a, "--target-name good");
    bootstrap_with(&a, json!({ "command": command, "no_params": true, "keep_existing_recovery_conf": true }));
    c.start::<1>()?;
    ensure!(a.sql(ROWS)? == "1,2");
    flush(&a)
}
