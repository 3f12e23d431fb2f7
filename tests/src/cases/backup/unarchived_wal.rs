//! A restore to `latest` while the newest commits are not archived.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::fixture::{self, Copy, Repository};
use crate::cases::harness::Cluster;

const COUNT: &str = "SELECT count(*) FROM orders";

/// A member that has the WAL adds it. One that lacks it refuses, and offers the end of the archive.
pub(super) fn newest_commit(cluster: &Cluster) -> Result<()> {
    let (_, [a, b]) = fixture::start(cluster)?;
    let repository = Repository::directory(cluster)?;
    a.sql("CREATE TABLE orders (id int)")?;
    repository.set_up(&a, &[])?.checked()?;
    // The setup can move the primary.
    let (primary, standby) = if cluster.wait_healthy()? == a { (a, b) } else { (b, a) };
    primary.sh(&format!("chmod -R a-w '{}/archive'", repository.location))?;
    primary.sql("INSERT INTO orders SELECT generate_series(1, 100)")?;
    let copy = Copy::restore(&standby, &["latest"])?;
    ensure!(copy.sql(COUNT)? == "100", "the copy has {} of 100 rows", copy.sql(COUNT)?);
    copy.discard()?;

    // The agent keeps running, because its host may have etcd's only vote.
    standby.configure(json!({"tags": {"nostream": true}}));
    standby.cli(&["reload", "--force", &standby.name()])?.checked()?;
    primary.wait_sql("SELECT count(*) FROM pg_stat_replication", "0")?;
    primary.sql("INSERT INTO orders VALUES (101)")?;
    let failure = standby.cli(&["restore", "--to", "latest"])?;
    let remedy = format!("Run the command on {}", primary.name());
    ensure!(!failure.success && failure.text.contains(&remedy), "{}", failure.text);
    let offer = failure.text.split_once("`--to ").and_then(|(_, rest)| rest.split_once('`'));
    let (offer, _) = offer.with_context(|| format!("no target in {}", failure.text))?;
    let copy = Copy::restore(&standby, &[offer])?;
    ensure!(copy.sql(COUNT)? == "0", "the end of the archive has {} rows", copy.sql(COUNT)?);
    primary.sh(&format!("chmod -R u+w '{}/archive'", repository.location))?;
    copy.discard()
}
