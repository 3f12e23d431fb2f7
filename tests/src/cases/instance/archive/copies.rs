//! Cases in which a file in the archive has the name of one of the cluster's.

use anyhow::{Result, ensure};
use serde_json::json;

use super::{DRILL, TIMEOUT, archive, backup, restored_rows, wait_error, write};
use crate::cases::harness::{Cluster, Node, wait_until};
use crate::lab::backup::Archive;

/// A copy of the primary runs without recovery, and archives segments of the same timeline. No standby replays them.
pub(super) fn copy_of_primary(cluster: &Cluster, is_reported: bool) -> Result<()> {
    let archive = archive(cluster)?;
    cluster.mode("quorum");
    cluster.dcs(json!({"postgresql": {"recovery_conf": {"restore_command": archive.restore_command()}}}));
    let [a, b, c] = cluster.start()?;
    let backup = backup(&archive, &a)?;
    let foreign = run_copy(&archive, &a)?;
    a.sql("INSERT INTO t VALUES (1)")?;
    if is_reported {
        wait_error(&a, "another server has archived its own segment")?;
        for standby in [&b, &c] {
            // The filter names this timeline in place of those that it leaves out.
            standby.wait_sql("SELECT current_setting('restore_command') LIKE '%FFFFFFFF%'", "t")?;
        }
    }
    a.crash()?;
    let primary = cluster.wait_primary()?;
    primary.wait_sql("SELECT sum(n) FROM t", "1")?;
    for name in foreign {
        std::fs::remove_file(archive.directory().join(name))?;
    }
    assert_eq!(restored_rows(&archive, &backup, &[&primary])?, "1");
    Ok(())
}

/// A standby that was down returns before the leader has noticed the copy. It has none of the WAL that the copy's segments replace.
pub(super) fn standby_returns(cluster: &Cluster) -> Result<()> {
    let archive = archive(cluster)?;
    cluster.dcs(json!({"postgresql": {"recovery_conf": {"restore_command": archive.restore_command()}}}));
    // The leader cannot report what it does not read.
    let [a, _] = cluster.nodes();
    a.configure(json!({"postgresql": {"recovery_conf": {"restore_command": "false"}}}));
    let [a, b] = cluster.start()?;
    backup(&archive, &a)?;
    b.stop()?;
    run_copy(&archive, &a)?;
    a.sql("INSERT INTO t VALUES (1)")?;
    b.start()?;
    b.wait_sql("SELECT sum(n) FROM t", "1")
}

/// Starts a copy of `primary` without recovery, and lets it archive other rows. Returns the names of its segments.
fn run_copy(archive: &Archive, primary: &Node) -> Result<Vec<String>> {
    primary.sh("pg_basebackup -cfast -D copy")?;
    primary.sh("mkdir socket; echo 'local all all trust' > copy/trust.conf; pg_ctl start -D copy -l copy.log -o \"-k $HOME/socket \
          -c listen_addresses= -c synchronous_standby_names= -c hba_file=$HOME/copy/trust.conf\"")?;
    let insert =
        "psql -h $HOME/socket -U postgres -c 'INSERT INTO t VALUES (100)' -c 'SELECT pg_switch_wal()'";
    let before = archive.files();
    primary.sh(&format!("{insert}; {insert}; {insert}; pg_ctl stop -D copy"))?;
    let foreign: Vec<_> = archive.files().into_iter().filter(|name| !before.contains(name)).collect();
    ensure!(foreign.len() >= 3, "the copy has archived only {foreign:?}");
    Ok(foreign)
}

/// A new leader is stopped just as an unreadable archive stores its history file. The next leader does not take it for a drill's.
pub(super) fn new_leader_stops(cluster: &Cluster) -> Result<()> {
    let archive = archive(cluster)?;
    let directory = archive.directory().display().to_string();
    let command =
        format!("(test ! -f {directory}/%f && cp %p ../copy && mv ../copy {directory}/%f && sleep 2)");
    cluster.parameters(json!({"archive_command": command}));
    let [a, b] = cluster.start()?;
    archive.flush(&a, TIMEOUT)?;
    a.sql("CREATE TABLE t (n int)")?;
    cluster.wait_electable(&[&b])?;
    a.stop()?;
    wait_until("the history file is stored", TIMEOUT, || {
        Ok(archive.files().iter().any(|name| name == DRILL))
    })?;
    b.stop()?;
    b.start()?;
    let last = write(&cluster.wait_primary()?, 1)?;
    wait_until("archiving continues", TIMEOUT, || Ok(archive.files().contains(&last)))
}
