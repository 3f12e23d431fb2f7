//! Databases, roles and tablespaces with unusual names go through a backup, a restore and a major upgrade.

use anyhow::{Context, Result, ensure};

use super::fixture::{NEW, check, start, upgrade};
use crate::cases::backup::fixture as backups;
use crate::cases::backup::fixture::{Copy, Repository};
use crate::cases::harness::{Cluster, Node};

const NAMES: [&str; 6] =
    ["it's \"quoted\"", "../../../outside", "back\\slash/", "-D", "größe 表", "[a=b] $(x) %p #"];

/// Neither pgBackRest nor `pg_upgrade` supports it for a database.
const LINE_BREAK: &str = "two\nlines";

fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A connection string for the database `name`, which overrides the settings of its owner.
fn connection(name: &str) -> String {
    let name = name.replace('\\', "\\\\").replace('\'', "\\'");
    format!("dbname='{name}' client_encoding=UTF8 options='-c role=none -c local_preload_libraries='")
}

/// Creates a role and a tablespace named `name`, and `database` with them. Its table `names` has one row.
fn create(nodes: &[Node], number: usize, name: &str, database: &str) -> Result<()> {
    // Each host has its own /dev/shm.
    let location = format!("/dev/shm/space{number}");
    nodes.iter().try_for_each(|node| node.run(&["mkdir", &location]).map(drop))?;
    let (primary, name, quoted) = (&nodes[0], identifier(name), identifier(database));
    primary.sql(&format!("CREATE ROLE {name} LOGIN"))?;
    primary.sql(&format!("CREATE TABLESPACE {name} OWNER {name} LOCATION '{location}'"))?;
    primary.sql(&format!("CREATE DATABASE {quoted} OWNER {name}"))?;
    let table = format!("CREATE TABLE names TABLESPACE {name} AS SELECT current_database()");
    primary.sql_in(&connection(database), &[&table])?;
    // An owner may set these. The library must not be loaded.
    for setting in [
        &format!("role = {name}"),
        "client_encoding = LATIN1",
        "local_preload_libraries = '/dev/shm/missing'",
    ] {
        primary.sql(&format!("SET ROLE {name}; ALTER DATABASE {quoted} SET {setting}"))?;
    }
    Ok(())
}

/// Checks the tables on the server that `options` select.
fn check_tables(node: &Node, options: &str) -> Result<()> {
    for name in NAMES.into_iter().chain(["plain"]) {
        let found = node.sql_in(&format!("{} {options}", connection(name)), &["TABLE names"])?;
        ensure!(found == name, "database {name} has {found}");
    }
    Ok(())
}

fn back_up_and_restore(cluster: &Cluster, node: &Node) -> Result<()> {
    Repository::directory(cluster)?.set_up(node, &[])?.checked()?;
    let primary = cluster.wait_healthy()?;
    primary.sql(&format!("CREATE DATABASE {}", identifier(LINE_BREAK)))?;
    let refusal = node.cli(&["backup", "run"])?;
    ensure!(!refusal.success && refusal.text.contains(r#""two\nlines""#), "{}", refusal.text);
    backups::wait_finding(node, "line break in the name of the database")?;
    ensure!(backups::types(node)? == "full", "the backups are {}", backups::types(node)?);
    primary.sql(&format!("ALTER DATABASE {} RENAME TO one_line", identifier(LINE_BREAK)))?;
    node.cli(&["backup", "run"])?.checked()?;
    node.cli(&["backup", "verify"])?.checked()?;

    let copy = Copy::restore(node, &["latest"])?;
    check_tables(node, &format!("host={}", copy.fields["host"].as_str().context("no host")?))?;
    copy.discard()?;
    let outside = node.sh("find . -name outside")?;
    ensure!(outside.is_empty(), "a tablespace was restored to {outside}");

    // Debian 12's pgBackRest does not support the new version.
    node.cli(&["edit-config", "--force", "--set", "primacy.backup="])?.checked()?;
    node.cli(&["restart", "--force", "--rolling", "--pending"])?.checked().map(drop)
}

pub(crate) fn unusual(cluster: &Cluster) -> Result<()> {
    backups::provide_pgbackrest(cluster, crate::system::postgres::major()?)?;
    let (ledger, nodes) = start::<2>(cluster)?;
    for (number, name) in NAMES.into_iter().enumerate() {
        create(&nodes, number, name, name)?;
    }
    create(&nodes, NAMES.len(), LINE_BREAK, "plain")?;
    back_up_and_restore(cluster, &nodes[0])?;

    let primary = cluster.wait_healthy()?;
    primary.sql(&format!("CREATE DATABASE {}", identifier(LINE_BREAK)))?;
    let refusal = upgrade(&primary, &["--check", "--no-rehearsal"])?;
    ensure!(!refusal.success && refusal.text.contains(r#""two\nlines""#), "{}", refusal.text);
    primary.sql(&format!("DROP DATABASE {}", identifier(LINE_BREAK)))?;
    upgrade(&primary, &["--force"])?.checked()?;
    check(cluster, &ledger, &nodes, NEW)?;
    nodes.iter().try_for_each(|node| check_tables(node, ""))
}
