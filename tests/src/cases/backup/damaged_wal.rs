//! Recoveries from an archive in which one segment is damaged.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::fixture::{self, Copy, Repository, now};
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_for};

const ROWS: &str = "SELECT string_agg(id::text, ' ' ORDER BY id) FROM orders";

/// The text of the row in whose WAL record a bit is flipped.
const VICTIM: &str = "the second order";

/// Waits until the segment `name` is archived, and returns its file.
fn archived(node: &Node, repository: &Repository, name: &str) -> Result<PathBuf> {
    wait_for(&format!("segment {name} is archived"), TIMEOUT, || {
        let path =
            node.sh(&format!("find '{}/archive' -name '{name}-*' ! -name '*.tmp'", repository.location))?;
        Ok((!path.is_empty()).then(|| path.into()))
    })
}

/// Checks that a restore to `target` fails at the segment `name`, and that the target which it offers gives the `expected` rows.
fn check_offer(node: &Node, target: &str, name: &str, expected: &str) -> Result<()> {
    let failure = node.cli(&["restore", "--to", target])?;
    ensure!(!failure.success && failure.text.contains(&format!("segment {name}")), "{}", failure.text);
    let after = ["the target ", "before that is "].iter().find_map(|words| failure.text.rsplit_once(words));
    let offer = after.and_then(|(_, rest)| rest.split_whitespace().next());
    let copy = Copy::restore(node, &[offer.with_context(|| format!("no target in {}", failure.text))?])?;
    let found = copy.sql(ROWS)?;
    ensure!(found == expected, "the offered target has the rows {found}: {}", failure.text);
    copy.discard()
}

pub(super) fn recoveries(cluster: &Cluster) -> Result<()> {
    let (_, [old]) = fixture::start(cluster)?;
    let [_, new] = cluster.nodes();
    old.sql(
        "CREATE SUBSCRIPTION feed CONNECTION 'host=127.0.0.1 port=1' PUBLICATION feed WITH (connect = false)",
    )?;
    old.sql("ALTER SUBSCRIPTION feed ENABLE")?;
    let repository = Repository::directory(cluster)?;
    repository.set_up(&old, &["--pgbackrest-option", "compress-type=none"])?.checked()?;
    old.sql("CREATE TABLE orders AS SELECT 0 AS id, '' AS note")?;
    old.sql("SELECT pg_switch_wal()")?;
    old.sql("INSERT INTO orders VALUES (1)")?;
    old.sql(&format!(
        "BEGIN; INSERT INTO orders VALUES (2); UPDATE orders SET note = '{VICTIM}' WHERE id = 2; COMMIT"
    ))?;
    let name = old.sql("SELECT pg_walfile_name(pg_switch_wal())")?;
    // A target must be after the second in which the backup has ended.
    old.sql("SELECT pg_sleep(1); INSERT INTO orders VALUES (3)")?;
    let time = now(&old)?;
    let path = archived(&old, &repository, &name)?;
    let intact = fs::read(&path)?;

    let mut flipped = intact.clone();
    let at = intact.windows(VICTIM.len()).position(|bytes| bytes == VICTIM.as_bytes());
    flipped[at.context("the segment lacks the row")?] ^= 1;
    fs::write(&path, &flipped)?;
    for target in ["latest", &time] {
        check_offer(&old, target, &name, "0 1")?;
    }
    fs::write(&path, &intact[..intact.len() / 2])?;
    check_offer(&old, "latest", &name, "0")?;
    let elsewhere = old.home().join("segment");
    fs::rename(&path, &elsewhere)?;
    check_offer(&old, "latest", &name, "0")?;
    fs::rename(&elsewhere, &path)?;

    // The archive now ends in the middle of a record that is longer than a segment.
    fs::write(&path, &flipped)?;
    let end = old.sql(
        "SELECT pg_walfile_name(pg_logical_emit_message(false, '', repeat('x', 40000000)) - (16 << 20))",
    )?;
    archived(&old, &repository, &end)?;
    old.crash()?;
    repository.init(&new, &[])?.checked()?;
    new.start()?;
    new.wait_log(&format!("the replay has ended in segment {name}"))?;
    ensure!(!new.is_ok("/primary"), "the cluster serves without the later commits");
    fs::write(&path, &intact)?;
    new.cli(&["reload"])?.checked()?;
    new.wait_ok("/primary")?;
    new.wait_sql(ROWS, "0 1 2 3")?;
    ensure!(new.sql("SELECT subenabled FROM pg_subscription")? == "f", "the subscription is enabled");
    new.wait_log("disabled the subscription feed")
}
