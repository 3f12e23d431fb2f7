//! "Major versions" in upgrades.md.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::backups::MOVE_AWAY;
use super::deployment::{Deployment, refused};
use super::ledger::Rows;
use crate::cases::harness::{Cluster, TIMEOUT, wait_until};
use crate::system::postgres::{self, Choice, MAJORS};

/// Step 2. `$0` is the directory of the new programs.
const PREPARE: &str = r#"
"$0/initdb" -D data.upgraded --data-checksums --encoding=UTF8 --locale=C.UTF-8
cp data/postgresql.auto.conf data/pg_hba.conf data/pg_ident.conf data.upgraded/"#;

/// Step 7, with `$1` as the directory of the old programs.
const UPGRADE: &str = r#""$0/pg_upgrade" -b "$1" -d data -D data.upgraded --link"#;

/// A column type that `pg_upgrade` rejects before it changes the new directory.
const FAILS_CHECK: &str = "CREATE TABLE obstacle (p regproc)";

/// A view that passes the checks but cannot be restored, because `pg_dump` omits the functions in `pg_catalog`.
const FAILS_RESTORE: &str = "CREATE FUNCTION pg_catalog.omitted() RETURNS int RETURN 1; \
                             CREATE VIEW obstacle AS SELECT omitted()";

/// The major version to upgrade to, with the directories of the old and the new programs.
fn versions() -> Result<Option<(u32, [String; 2])>> {
    let old = postgres::major()?;
    let Some(major) = MAJORS.into_iter().find(|major| *major > old.max(16)) else {
        println!("  skipped: no version follows PostgreSQL {old}");
        return Ok(None);
    };
    let directories = [postgres::bin_dir()?, Choice::Major(major).provide()?];
    Ok(Some((major, directories.map(|dir| dir.display().to_string()))))
}

/// `adopt` refuses the results of an early and of a late failure, and accepts that of a success with `--retain`.
pub fn after_failure(cluster: &Cluster) -> Result<()> {
    let Some((_, [old_bin, new_bin])) = versions()? else { return Ok(()) };
    let [a] = cluster.nodes::<1>();
    a.configure(
        json!({"bootstrap": {"initdb": ["data-checksums", {"encoding": "UTF8"}, {"locale": "C.UTF-8"}]}}),
    );
    let attempts = [
        ("early", FAILS_CHECK.to_owned()),
        ("late", format!("DROP TABLE obstacle; {FAILS_RESTORE}")),
        ("retained", "DROP VIEW obstacle".to_owned()),
    ];
    for (name, statement) in attempts {
        a.start()?;
        a.wait_ok("/primary")?;
        a.sql(&statement)?;
        a.stop()?;
        a.run(&["sh", "-ec", PREPARE, &new_bin])?;
        let result = a.run(&["sh", "-ec", &format!("{UPGRADE} --retain"), &new_bin, &old_bin]);
        ensure!(result.is_ok() == (name == "retained"), "the attempt `{name}` has ended with {result:?}");
        a.sh(&format!("mv -T data.upgraded {name}"))?;
    }
    a.cli(&["remove", "--confirm", "lab"])?.checked()?;
    a.sh(MOVE_AWAY)?;
    a.configure(json!({"postgresql": {"bin_dir": new_bin}}));
    for name in ["early", "late"] {
        a.sh(&format!("mv -T {name} data"))?;
        refused(a.cli(&["adopt", "--accept-loss"])?, "pg_upgrade has not completed")?;
        a.sh("rm -r data")?;
    }
    a.sh("mv -T retained data")?;
    a.cli(&["adopt", "--accept-loss"])?.checked().map(drop)
}

/// Upgrades three members with an archive to a later major version.
pub fn with_pg_upgrade(cluster: &Cluster) -> Result<()> {
    let Some((major, [old_bin, new_bin])) = versions()? else { return Ok(()) };
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    a.cli(&["edit-config", "--force", "-p", "work_mem=7MB"])?.checked()?;
    a.sql("ALTER SYSTEM SET temp_buffers = '9MB'")?;
    a.run(&["sh", "-ec", PREPARE, &new_bin])?;
    // The logs of the failed check stay in the new directory, and must not prevent its adoption.
    let check = || a.run(&["sh", "-ec", &format!("{UPGRADE} --check"), &new_bin, &old_bin]);
    a.sql(FAILS_CHECK)?;
    ensure!(check().is_err(), "the check has passed");
    a.sql("DROP TABLE obstacle")?;
    check()?;
    let mut dynamic: Value = serde_json::from_str(&a.cli(&["show-config", "-o", "json"])?.checked()?)?;
    site.ledger.write(&a)?;
    [&c, &b, &a].iter().try_for_each(|node| node.stop())?;
    a.run(&["sh", "-ec", UPGRADE, &new_bin, &old_bin])?;
    a.cli(&["remove", "--confirm", "main"])?.checked()?;

    let archive = a.home().join("new-archive").display().to_string();
    dynamic["postgresql"]["parameters"]["archive_command"] = format!("cp %p {archive}/%f").into();
    dynamic["postgresql"]["recovery_conf"]["restore_command"] = format!("cp {archive}/%f %p").into();
    [&a, &b, &c].iter().try_for_each(|node| node.sh(MOVE_AWAY).map(drop))?;
    a.sh("mv -T data.upgraded data; mkdir new-archive")?;
    refused(a.cli(&["adopt", "--accept-loss"])?, &format!("set it to the programs of version {major}"))?;
    for node in [&a, &b, &c] {
        node.configure(json!({"postgresql": {"bin_dir": new_bin}, "bootstrap": {"dcs": dynamic}}));
    }
    refused(a.cli(&["adopt"])?, "Pass --accept-loss")?;
    a.cli(&["adopt", "--accept-loss"])?.checked()?;
    a.start()?;
    a.wait_ok("/primary")?;
    [&b, &c].iter().try_for_each(|node| node.start())?;
    cluster.wait_healthy()?;
    cluster.switchover(&a, &b)?;
    site.check_members(&[&a, &b, &c], &Rows::new())?;
    let query = "SELECT current_setting('server_version_num')::int / 10000, current_setting('work_mem'), \
                 current_setting('temp_buffers')";
    let found = b.sql(query)?;
    ensure!(found == format!("{major}|7MB|9MB"), "the version and the parameters are {found}");
    let segment = b.sql("SELECT pg_walfile_name(pg_switch_wal())")?;
    wait_until("WAL reaches the new archive", TIMEOUT, || {
        Ok(a.home().join("new-archive").join(&segment).exists())
    })
}
