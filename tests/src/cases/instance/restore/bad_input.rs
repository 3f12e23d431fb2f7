//! Restore commands and backups that do not work. None may destroy data or lead to an empty cluster.

use anyhow::{Result, ensure};
use serde_json::json;

use super::{ROWS, archive, asides, bootstrap_with, remove_cluster, replicas_with};
use crate::cases::harness::{Cluster, TIMEOUT, Tool, wait_until};

pub(super) fn bootstrap(c: &Cluster) -> Result<()> {
    let archive = archive(c, Tool::Cp)?;
    let [a] = c.start()?;
    a.sql("CREATE TABLE t AS SELECT 1 AS n")?;
    let backup = archive.backup(&a)?;
    remove_cluster(&[&a])?;

    let data = a.data().display().to_string();
    let copy = |target| json!({ "command": format!("cp -a {backup} {data}"), "no_params": true, "recovery_conf": target });
    let script = |script: &str| json!({ "command": format!("sh -c '{script}'") });
    let methods = [
        (
            script(&format!("mkdir {data}; touch {data}/part; echo no repository; exit 3")),
            "output was: no repository",
            0,
        ),
        (script("true"), "wrote nothing to", 0),
        (json!({ "command": "/no/such/program" }), "No such file", 0),
        (script("setsid sleep 9871 & wait"), "without progress", 0),
        (
            copy(json!({ "recovery_target_name": "never" })),
            "before configured recovery target was reached",
            1,
        ),
    ];
    a.configure(json!({ "primacy": { "restore_stall_timeout": 8 } }));
    for (index, (method, error, kept)) in methods.into_iter().enumerate() {
        bootstrap_with(&a, method);
        if index == 0 {
            a.start()?
        } else {
            a.cli(&["reload", "--force"])?.checked().map(drop)?
        }
        a.wait_log(error)?;
        wait_until("the failure is shown", TIMEOUT, || {
            Ok(a.get("/patroni")?.body["state"] == "custom bootstrap failed")
        })?;
        ensure!(asides(&a)? == kept && !a.is_ok("/primary"), "after {error:?}");
    }
    ensure!(
        !a.try_run(&["sh", "-c", "grep -qs '987[1]' /proc/*/cmdline"])?.success,
        "the hung command still runs"
    );
    bootstrap_with(&a, copy(json!({ "recovery_target": "immediate" })));
    a.cli(&["reload", "--force"])?.checked()?;
    a.wait_sql(ROWS, "1")?;
    ensure!(!a.log().contains("configuration rejected"), "the reload was refused during the recovery");
    Ok(())
}

pub(super) fn replica(c: &Cluster) -> Result<()> {
    let ([a], [_, b]) = (c.start()?, c.nodes());
    a.sql("CREATE TABLE t AS SELECT 1 AS n")?;
    let initdb =
        format!("{}/initdb -N -D {}", crate::system::postgres::bin_dir()?.display(), b.data().display());
    replicas_with(&b, json!({ "command": initdb, "no_params": true }), &["false"]);
    b.start()?;
    b.wait_log("the backup is of another database system")?;
    wait_until("the second method is repeated", TIMEOUT, || {
        Ok(b.log().matches("running the method false").count() > 1)
    })?;
    ensure!(asides(&b)? == 1 && !b.data().exists(), "the rejected backup is not kept exactly once");

    replicas_with(&b, json!({ "command": "false" }), &["basebackup"]);
    b.cli(&["reload", "--force"])?.checked()?;
    b.wait_sql(ROWS, "1")
}
