//! Cases for the versions of stored formats.

use std::fs;

use anyhow::Result;
use serde_json::Value;

use super::harness::{Case, Cluster};
use crate::system::paths;

pub const CASES: &[Case] =
    &[Case::quick("newer-format", newer_format), Case::quick("version-1-files", version_1_files)];

const REFUSAL: &str = "format version 2 is newer";

/// Checks that an object has version 1, and returns it with version 2.
fn newer(json: &str) -> Result<String> {
    let mut object: Value = serde_json::from_str(json)?;
    assert_eq!(std::mem::replace(&mut object["version"], 2.into()), 1, "{json}");
    Ok(object.to_string())
}

fn newer_format(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.start()?;
    node.stop()?;
    let content = newer(&node.sh("cat data/primacy.json")?)?;
    for file in ["data/primacy.json", "data.mending", "data.run/primacy.json", "data.run/restart.json"] {
        let path = node.home().join(file);
        let original = fs::read(&path);
        fs::write(&path, &content)?;
        let agent = node.try_run(&[&node.program(), "agent", &node.config_file()])?;
        assert!(!agent.success && agent.text.contains(&format!("{file}: {REFUSAL}")), "{}", agent.text);
        assert_eq!(fs::read_to_string(&path)?, content);
        original.map_or_else(|_| fs::remove_file(&path), |original| fs::write(&path, original))?;
    }

    let key = "/service/lab/primacy/reign";
    let read = || cluster.etcdctl(&["get", "--print-value-only", key]);
    let original = read()?;
    cluster.etcdctl(&["put", key, &newer(&original)?])?;
    let rebuild = node.cli(&["rebuild-store", "--accept-loss"])?;
    assert!(!rebuild.success && rebuild.text.contains(REFUSAL), "{}", rebuild.text);
    node.start()?;
    node.wait_log(REFUSAL)?;
    assert!(!node.is_ok("/primary"));
    assert_eq!(read()?, newer(&original)?);
    cluster.etcdctl(&["put", key, &original])?;
    node.wait_ok("/primary")
}

/// Starts an agent on version 1 fixtures that only a running agent reads, with the configuration key missing
/// from etcd.
fn version_1_files(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.start()?;
    node.sql("SELECT pg_create_physical_replication_slot('n2')")?;
    node.stop()?;
    let base = node.sh("cat data/postgresql.base.conf")?;
    let fixtures = paths::repository().join("agent/fixtures/v1/primary");
    for file in [
        "data/postgresql.conf",
        "data/pg_hba.conf",
        "data/primacy.acks.conf",
        "data/primacy.source.conf",
        "data/primacy.slots.json",
        "data.run/dynamic.json",
        "data.run/pg_hba.primary",
        "data.run/pg_hba.standby",
    ] {
        node.run(&["touch", file])?;
        fs::write(node.home().join(file), fs::read(fixtures.join(file))?)?;
    }
    cluster.etcdctl(&["del", "/service/lab/config"])?;
    node.start()?;
    node.wait_ok("/primary")?;
    node.wait_sql("SHOW archive_command", "false")?;
    assert_eq!(node.sh("cat data/postgresql.base.conf")?, base, "a generated file was taken for the user's");
    // Only primacy.slots.json identifies the slot n2 as a former member's.
    node.cli(&["edit-config", "--force", "--set", "member_slots_ttl=0"])?.checked()?;
    node.wait_sql("SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'n2'", "0")
}
