//! Backups whose manifest pgBackRest has written, but cannot read.

use anyhow::{Result, ensure};

use super::fixture::{self, Copy, Repository, types};
use crate::cases::harness::Cluster;

const CREATE: &str = "CREATE DATABASE \"two\nlines\"";
const DROP: &str = "DROP DATABASE \"two\nlines\"";

/// Stands in for pgBackRest. It runs `race.sql` after the agent has checked the names, and before the backup lists them.
const WRAPPER: &str = r#"#!/bin/sh
case " $* " in *" backup --type "*) [ -e "HOME/race.sql" ] && psql -Xq -h "HOME/data.run" -f "HOME/race.sql" && rm "HOME/race.sql";; esac
exec "HOME/real/pgbackrest" "$@"
"#;

pub(super) fn manifests(cluster: &Cluster) -> Result<()> {
    let (_, [a]) = fixture::start(cluster)?;
    let repository = Repository::directory(cluster)?;
    repository.set_up(&a, &[])?.checked()?;
    let home = a.home().display().to_string();
    let installed = a.sh("mkdir real; cp \"$(command -v pgbackrest)\" real; command -v pgbackrest")?;
    std::fs::write(a.home().join("wrapper"), WRAPPER.replace("HOME", &home))?;
    fixture::as_root(
        &a,
        &format!("chmod 755 '{home}/wrapper'; mount --bind '{home}/wrapper' '{installed}'"),
    )?;

    // The agent removes its own.
    std::fs::write(a.home().join("race.sql"), CREATE)?;
    let failure = a.cli(&["backup", "run", "--full"])?;
    ensure!(!failure.success && failure.text.contains("cannot read the manifest"), "{}", failure.text);
    ensure!(types(&a)? == "full", "the backups are {}", types(&a)?);

    a.sql(DROP)?;
    a.cli(&["backup", "run"])?.checked()?;
    ensure!(types(&a)?.starts_with("full incr"), "the backups are {}", types(&a)?);

    // Release 0.3.0 has kept them.
    a.sql(CREATE)?;
    a.run(&[
        "pgbackrest",
        &format!("--config={home}/data.run/pgbackrest.primacy.conf"),
        "--stanza=main",
        "backup",
        "--type=full",
    ])?;
    a.sql("CREATE TABLE orders AS SELECT 7 AS id")?;
    let failure = a.cli(&["backup", "verify"])?;
    ensure!(!failure.success && failure.text.contains("cannot read the manifest"), "{}", failure.text);
    let copy = Copy::restore(&a, &["latest"])?;
    ensure!(copy.sql("TABLE orders")? == "7", "the copy lacks the last commit");
    copy.discard()?;
    let [_, second] = cluster.nodes();
    repository.init(&second, &[])?.checked()?;
    second.start()?;
    second.wait_log("so the earlier backup")?;
    second.wait_sql("TABLE orders", "7")?;

    a.sql(DROP)?;
    a.cli(&["backup", "run"])?.checked()?;
    ensure!(types(&a)?.contains("incr full full"), "the backups are {}", types(&a)?);
    a.cli(&["backup", "verify"])?.checked().map(drop)
}
