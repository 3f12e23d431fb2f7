//! The adoption of a data directory on which an operator has run `pg_upgrade`.

use anyhow::{Result, bail, ensure};
use serde_json::json;

use super::backups::MOVE_AWAY;
use crate::cases::harness::Cluster;
use crate::cluster::deployment::refused;
use crate::system::postgres::{self, Choice, MAJORS};
use crate::tally::Skipped;

/// `$0` is the directory of the new programs.
const PREPARE: &str = r#"
"$0/initdb" -D data.upgraded --data-checksums --encoding=UTF8 --locale=C.UTF-8
cp data/postgresql.auto.conf data/pg_hba.conf data/pg_ident.conf data.upgraded/"#;

/// `$1` is the directory of the old programs.
const UPGRADE: &str = r#""$0/pg_upgrade" -b "$1" -d data -D data.upgraded --link"#;

/// A column type that `pg_upgrade` rejects before it changes the new directory.
const FAILS_CHECK: &str = "CREATE TABLE obstacle (p regproc)";

/// A view that passes the checks but cannot be restored, because `pg_dump` omits the functions in `pg_catalog`.
const FAILS_RESTORE: &str = "CREATE FUNCTION pg_catalog.omitted() RETURNS int RETURN 1; \
                             CREATE VIEW obstacle AS SELECT omitted()";

/// The directories of the old and the new programs.
fn versions() -> Result<[String; 2]> {
    let old = postgres::major()?;
    let Some(major) = MAJORS.into_iter().find(|major| *major > old.max(16)) else {
        bail!(Skipped(format!("no version follows PostgreSQL {old}")));
    };
    let new = Choice::Major(major).provide()?;
    let directories = [postgres::upgradable_to(&new)?, new];
    Ok(directories.map(|dir| dir.display().to_string()))
}

/// `adopt` refuses the results of an early and of a late failure, and accepts that of a success with `--retain`.
pub(crate) fn after_failure(cluster: &Cluster) -> Result<()> {
    let [old_bin, new_bin] = versions()?;
    let [a] = cluster.nodes::<1>();
    a.configure(
        json!({"bootstrap": {"initdb": ["data-checksums", {"encoding": "UTF8"}, {"locale": "C.UTF-8"}]}}),
    );
    a.configure(json!({"postgresql": {"bin_dir": old_bin}}));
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
