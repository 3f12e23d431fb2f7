//! Cases for the versions of stored formats.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::cases::harness::{Case, Cluster, Node};
use crate::system::{paths, released};

pub(crate) const CASES: &[Case] = &[
    Case::quick("newer-format", newer_format),
    Case::quick("version-1-files", version_1_files),
    Case::full("stored-files-0.1", |cluster| stored_files(cluster, released::OLDEST)),
    Case::full("stored-files-0.2", |cluster| stored_files(cluster, released::V0_2)),
    Case::full("stored-files-0.3", |cluster| stored_files(cluster, released::V0_3)),
    Case::full("stored-files-0.4", |cluster| stored_files(cluster, released::BASELINE)),
    Case::full("older-member", older_member),
];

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

/// The tested agents start on the stopped cluster of a release, which has had a switchover.
fn stored_files(cluster: &Cluster, release: released::Release) -> Result<()> {
    let is_oldest = release.commit == released::OLDEST.commit;
    ensure!(
        !is_oldest || crate::system::postgres::major()? <= 15,
        "the oldest agent needs --postgres 14 or 15"
    );
    cluster.mode("quorum");
    let nodes = cluster.nodes::<2>();
    let [a, b] = &nodes;
    let agent = release.agent()?;
    nodes.iter().try_for_each(|node| node.install_agent(&agent))?;
    cluster.start::<2>()?;
    cluster.wait_electable(&[b])?;
    a.sql("CREATE TABLE t AS SELECT generate_series(1, 100) AS n")?;
    cluster.switchover(a, b)?;
    cluster.wait_healthy()?;
    nodes.iter().try_for_each(Node::mark)?;
    nodes.iter().try_for_each(Node::stop)?;

    nodes.iter().try_for_each(Node::install_tested_agent)?;
    nodes.iter().try_for_each(Node::start)?;
    assert_eq!(cluster.wait_healthy()?, *b);
    cluster.wait_electable(&[a])?;
    cluster.switchover(b, a)?;
    cluster.wait_healthy()?;
    nodes.iter().try_for_each(|node| node.wait_sql("SELECT count(*) FROM t", "100"))?;
    ensure!(nodes.iter().all(Node::is_marked), "a member was rewound or re-cloned");
    Ok(())
}

/// Beside an agent of release 0.3.0, the commands and the tested agent name the release to install first.
fn older_member(cluster: &Cluster) -> Result<()> {
    const REMEDY: &str = "upgrade all members to 0.4.0 first";
    let [old, new] = cluster.nodes();
    old.install_agent(&released::V0_3.agent()?)?;
    cluster.start::<2>()?;
    new.wait_log(REMEDY)?;
    old.install_tested_agent()?;
    for words in [&["restart", "--rolling", "--force"][..], &["upgrade"]] {
        let output = old.cli(words)?;
        ensure!(!output.success && output.text.contains(REMEDY), "{words:?}: {}", output.text);
    }
    ensure!(old.is_ok("/primary"), "the older agent has stopped");
    Ok(())
}
