//! The upgrade of a data directory that Debian's tools know.

use anyhow::{Result, bail, ensure};
use serde_json::json;

use super::fixture::{NEW, check, start, upgrade};
use crate::cases::harness::{Cluster, Node};
use crate::cases::instance::storage::private_debian_dirs;
use crate::system::{paths, postgres};
use crate::tally::Skipped;

/// Registers the member's data directory as `pg_createcluster` does, which knows only Debian's own packages.
fn register(node: &Node, major: u32) -> Result<()> {
    let etc = format!("/etc/postgresql/{major}/main");
    private_debian_dirs(node)?;
    let settings =
        format!("data_directory = '{}'\nwork_mem = 5MB\ninclude_dir = 'conf.d'\n", node.data().display());
    node.run(&["sh", "-ec", "mkdir -p $0/conf.d; printf %s \"$1\" > $0/postgresql.conf", &etc, &settings])?;
    node.configure(json!({"postgresql": {"config_dir": etc}}));
    Ok(())
}

/// One member is unregistered by its operator, and the other by the upgrade. Both keep their data and their settings.
pub(super) fn registration(cluster: &Cluster) -> Result<()> {
    if paths::program("pg_dropcluster").is_none() {
        bail!(Skipped("this needs Debian's postgresql-common".to_owned()));
    }
    let old = postgres::major()?;
    cluster.nodes::<2>().iter().try_for_each(|node| register(node, old))?;
    let (ledger, nodes) = start::<2>(cluster)?;
    let [a, b] = &nodes;
    let warnings = || Ok::<_, anyhow::Error>(a.cli(&["doctor"])?.text.matches("adopt --unregister").count());
    ensure!(warnings()? == 2, "doctor does not report both registrations");

    b.cli(&["adopt", "--unregister"])?.checked()?;
    ensure!(warnings()? == 1, "doctor still reports h2");
    ensure!(
        b.sql("SELECT count(*) FROM pg_file_settings WHERE error IS NOT NULL")? == "0",
        "a reload would fail"
    );

    let checked = upgrade(a, &["--check", "--no-rehearsal"])?.checked()?;
    ensure!(checked.contains("h1: the data directory is registered") && warnings()? == 1, "{checked}");
    upgrade(a, &["--force", "--no-rehearsal"])?.checked()?;
    ensure!(warnings()? == 0, "the upgrade has left the registration");
    for node in &nodes {
        node.try_run(&["pg_dropcluster", "--stop-server", &old.to_string(), "main"])?;
    }
    a.cli(&["restart", "--rolling", "--force"])?.checked()?;
    check(cluster, &ledger, &nodes, NEW)?;
    nodes.iter().try_for_each(|node| node.wait_sql("SHOW work_mem", "5MB"))
}
