//! The sources of a standby cluster: backups that contain no WAL, and upstream hosts that do not answer.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Cluster, Node, Signal, TIMEOUT, Target, Tool};
use crate::network::Rule;

const ROWS: &str = "SELECT count(*) FROM t";

/// Makes `node` a member of the standby cluster `remote`, with a replica method `backup` that copies the directory `backup`.
fn configure_remote(node: &Node, section: &Value, backup: &str) {
    let method = json!({"command": format!("cp -a {backup} {}", node.data().display()), "no_params": true});
    node.configure(json!({
        "scope": "remote",
        "bootstrap": {"dcs": {"standby_cluster": section}},
        "postgresql": {"backup": method},
    }));
}

pub(super) fn backup_becomes_consistent_through_the_archive(cluster: &Cluster) -> Result<()> {
    let archive = cluster.archive(Tool::Cp)?;
    let ([primary], [_, leader]) = (cluster.start()?, cluster.nodes());
    primary.sql("CREATE TABLE t AS SELECT 1 AS n")?;
    let backup = archive.backup(&primary)?;
    let section = |command: &str| json!({"restore_command": command, "create_replica_methods": ["backup"]});
    configure_remote(&leader, &section("cp /missing/%f %p"), &backup);
    leader.start()?;
    leader.wait_log("standby_cluster.restore_command delivers no WAL")?;

    leader.stop()?;
    configure_remote(&leader, &section(&archive.restore_command()), &backup);
    leader.start()?;
    leader.wait_ok("/standby-leader")?;
    primary.sql("INSERT INTO t VALUES (2)")?;
    archive.flush(&primary, TIMEOUT)?;
    leader.wait_sql(ROWS, "2")
}

/// The backup is of timeline 2, and lacks the history file as well as the WAL.
pub(super) fn backup_becomes_consistent_by_streaming(cluster: &Cluster) -> Result<()> {
    let archive = cluster.archive(Tool::Cp)?;
    let ([member, primary], [.., leader]) = (cluster.start()?, cluster.nodes::<3>());
    cluster.switchover(&member, &primary)?;
    primary.sql("CREATE TABLE t AS SELECT 1 AS n")?;
    let backup = archive.backup(&primary)?;
    let section = json!({"host": primary.host.address().to_string()});
    leader.sh(&format!("cp -a {backup} data; ! ls data/pg_wal/0*"))?;
    leader.mark()?;
    configure_remote(&leader, &section, &backup);
    leader.start()?;
    leader.wait_ok("/standby-leader")?;
    leader.wait_sql(ROWS, "1")?;
    ensure!(leader.is_marked(), "the restored backup was replaced");

    // A further member gets the same backup from a method, and its WAL from the standby leader.
    member.stop()?;
    member.sh("rm -r data*")?;
    configure_remote(&member, &section, &backup);
    member.configure(json!({"postgresql": {"create_replica_methods": ["backup"]}}));
    member.start()?;
    primary.sql("INSERT INTO t VALUES (2)")?;
    member.wait_sql(ROWS, "2")?;
    ensure!(!member.log().contains("has diverged"), "the backup was taken for another history");
    Ok(())
}

pub(super) fn silent_upstream_host_is_skipped(cluster: &Cluster) -> Result<()> {
    let ([first, second], [.., leader]) = (cluster.start()?, cluster.nodes::<3>());
    first.sql("CREATE TABLE t AS SELECT 1 AS n")?;
    let hosts = [&first, &second].map(|node| node.host.address().to_string());
    leader.configure(json!({"scope": "remote", "bootstrap": {"dcs": {"standby_cluster": {"host": hosts}}}}));
    leader.start()?;
    let fail_over = |to: &Node, rows: &str, fault: &dyn Fn() -> Result<()>| {
        leader.wait_sql("SELECT status FROM pg_stat_wal_receiver", "streaming")?;
        cluster.wait_electable(&[to])?;
        fault()?;
        to.wait_ok("/primary")?;
        to.sql("INSERT INTO t VALUES (1)")?;
        leader.wait_sql(ROWS, rows)
    };
    // The kernel of the first host still accepts connections.
    let hang = || first.signal(&[Target::Agent, Target::Guard], Signal::Stop).and_then(|()| first.freeze());
    fail_over(&second, "2", &hang)?;
    first.crash()?;
    first.start()?;
    first.wait_sql(ROWS, "2")?;
    fail_over(&first, "3", &|| cluster.lab().set_rules(Rule::isolate(second.host)).map(drop))
}
