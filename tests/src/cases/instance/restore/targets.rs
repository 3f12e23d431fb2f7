//! A recovery reaches its target, or fails with the remedy.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{ROWS, archive, bootstrap_with};
use crate::cases::harness::{Cluster, Node, TIMEOUT, Tool, wait_until};

const TOO_NEW: &str = "the backup is newer than the recovery target";

/// Replaces the cluster by a recovery with `method`, which must yield these rows or log this error. Returns the output of `remove`.
fn recover(node: &Node, options: &[&str], method: Value, expected: Result<&str, &str>) -> Result<String> {
    println!("  {} gives {expected:?}", method["recovery_conf"]);
    node.stop()?;
    let removed = node.cli(&[&["remove", "lab", "--confirm", "lab"], options].concat())?;
    let output = removed.text.clone();
    removed.checked()?;
    node.sh("rm -rf data data.*")?;
    bootstrap_with(node, method);
    let errors = || expected.err().map(|error| node.log().matches(error).count());
    let before = errors();
    node.start()?;
    wait_until("the recovery ends", TIMEOUT, || {
        Ok(node.is_ok("/primary") || node.get("/patroni")?.body["state"] == "custom bootstrap failed")
    })?;
    match expected {
        Ok(rows) => ensure!(node.sql(ROWS)? == rows, "the recovery has missed its target"),
        Err(error) => {
            ensure!(!node.is_ok("/primary"), "the recovery was accepted");
            wait_until(error, TIMEOUT, || Ok(errors() > before))?;
        }
    }
    Ok(output)
}

/// An idle backup follows the accident at once.
pub(super) fn later_backup(c: &Cluster) -> Result<()> {
    let archive = archive(c, Tool::Cp)?;
    c.parameters(
        json!({ "timezone": "Asia/Kolkata", "log_min_messages": "panic", "track_commit_timestamp": "on" }),
    );
    let [a] = c.start()?;
    // The agent records this in a transaction of its own, which must not fall into the backup.
    a.wait_sql("SELECT current_setting('primacy.archived', true)", "on")?;
    archive.flush(&a, TIMEOUT)?;
    a.sql("CREATE TABLE t AS SELECT 1 AS n")?;
    let lsn = a.sql("SELECT pg_create_restore_point('good')")?;
    let before = a.sql(
        "SELECT to_char(now() AT TIME ZONE 'America/Denver', 'Mon DD YYYY HH24:MI:SS.US \"America/Denver\"')",
    )?;
    a.sql("UPDATE t SET n = 2")?;
    let xid = a.sql("SELECT xmin FROM t")?;
    let accident = a.sql("SELECT pg_xact_commit_timestamp(xmin)::timestamp FROM t")?;
    let last = a.sql("SELECT timestamp FROM pg_last_committed_xact()")?;
    let backup = archive.backup(&a)?;
    a.sql("UPDATE t SET n = 3")?;
    archive.flush(&a, TIMEOUT)?;

    let copy = archive.restore_backup_command(&a, &backup, "");
    let (home, data) = (a.home().display().to_string(), a.data().display().to_string());
    let script = format!(
        "{copy}; cd {data}; touch recovery.signal; echo \"recovery_target_time = '{before}'\" >>postgresql.auto.conf"
    );
    std::fs::write(format!("{home}/tool"), script)?;
    let tool = |keep| json!({ "command": format!("sh {home}/tool"), "keep_existing_recovery_conf": keep });
    let to = |target| json!({ "command": copy, "no_params": true, "recovery_conf": target });
    for (method, expected) in [
        (to(json!({ "recovery_target_time": before })), Err(TOO_NEW)),
        (to(json!({ "recovery_target_time": accident, "recovery_target_inclusive": false })), Err(TOO_NEW)),
        (to(json!({ "recovery_target_lsn": lsn })), Err(TOO_NEW)),
        (to(json!({ "recovery_target_xid": xid })), Err("a backup that ended before the target")),
        (to(json!({ "recovery_target_name": "good" })), Err("a backup that ended before the target")),
        (tool(true), Err(TOO_NEW)),
        (tool(false), Err("set keep_existing_recovery_conf")),
        (to(json!({ "recovery_target_time": last })), Ok("2")),
    ] {
        recover(&a, &["--for-restore"], method, expected)?;
    }
    Ok(())
}

/// The first recovery begins with an empty store, and the second has too early a target.
pub(super) fn abandoned_timelines(c: &Cluster) -> Result<()> {
    let archive = archive(c, Tool::Cp)?;
    let [a] = c.start()?;
    a.sql("CREATE TABLE t AS SELECT 1 AS n")?;
    let copy = archive.restore_backup_command(&a, &archive.backup(&a)?, "");
    let time_before_insert = |n: u32| -> Result<String> {
        let time = a.sql("SELECT now()")?;
        a.sql(&format!("INSERT INTO t VALUES ({n})"))?;
        archive.flush(&a, TIMEOUT).map(|_| time)
    };
    let command = format!("sh -c '{copy}; touch {}/recovery.signal'", a.data().display());
    let to = |time: &str, timeline: &Value| {
        let target = json!({ "recovery_target_time": time, "recovery_target_timeline": timeline });
        json!({ "command": command, "keep_existing_recovery_conf": true, "recovery_conf": target })
    };
    let again = |method, expected| recover(&a, &["--for-restore"], method, expected);
    recover(&a, &[], to(&time_before_insert(0)?, &Value::Null), Ok("1"))?;
    let (production, early, right) = (super::timeline(&a)?, time_before_insert(2)?, time_before_insert(3)?);
    again(to(&early, &production), Ok("1"))?;
    let mistaken = super::timeline(&a)?;
    time_before_insert(9)?;

    let remedy = format!("set recovery_target_timeline to {production} ");
    let offered = again(to(&right, &mistaken), Err(&remedy))?;
    for choice in ["1 (until 2".to_owned(), format!("{production} (from 2"), format!("{mistaken} (from 2")] {
        ensure!(offered.contains(&choice), "{offered}");
    }
    again(to(&right, &Value::Null), Err("the backup is older than an earlier restore"))?;
    again(to(&right, &production), Ok("1,2")).map(drop)
}
