//! The environment of the commands that PostgreSQL runs.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Cluster, TIMEOUT, wait_until};

pub(super) fn commands_can_use_pgdata(cluster: &Cluster) -> Result<()> {
    let archive = r#"cp "$PGDATA/%p" "$PGDATA/../archived""#;
    cluster.parameters(json!({"archive_mode": "on", "archive_command": archive}));
    let restore = r#"touch "$PGDATA/../restored"; false"#;
    cluster.dcs(json!({"postgresql": {"recovery_conf": {"restore_command": restore}}}));
    let [primary, standby] = cluster.start()?;
    primary.sql("CREATE TABLE t (); SELECT pg_switch_wal()")?;
    primary.wait_sql("SELECT archived_count > 0 FROM pg_stat_archiver", "t")?;
    ensure!(primary.home().join("archived").exists(), "PGDATA is not the data directory");
    primary.stop()?;
    wait_until("restore_command has run", TIMEOUT, || Ok(standby.home().join("restored").exists()))
}
