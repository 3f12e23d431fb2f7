//! Cases for two agents with one member name.

use anyhow::{Result, ensure};
use serde_json::json;

use super::harness::{Case, Cluster};

pub const CASES: &[Case] = &[Case::full("duplicate-member-name", duplicate_member_name)];

/// A second agent with a running member's name exits without touching anything, and replaces that member once it is gone.
fn duplicate_member_name(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = cluster.start()?;
    let [_, _, moved] = cluster.nodes();
    moved.configure(json!({"name": standby.name()}));
    moved.start()?;
    moved.wait_log(&format!("already runs as member {}", standby.name()))?;
    ensure!(!moved.data().join("PG_VERSION").exists(), "the second agent has cloned the primary");
    ensure!(!standby.log().contains("another agent"), "the second agent has written the member key");

    standby.crash()?;
    primary.sql("CREATE TABLE t AS SELECT 42")?;
    moved.wait_sql("TABLE t", "42")
}
