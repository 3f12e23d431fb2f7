//! A second cluster of the same database, which is given the first one's stanza.

use anyhow::{Result, ensure};

use super::fixture::{self, Copy, Repository, wait_finding};
use crate::cases::harness::{Cluster, TIMEOUT, wait_until};
use crate::cluster::deployment::refused;

const ROWS: &str = "SELECT string_agg(id::text, ' ' ORDER BY id) FROM orders";

pub(crate) fn two_histories(cluster: &Cluster) -> Result<()> {
    let (_, [production]) = fixture::start(cluster)?;
    let [_, drill, new] = cluster.nodes();
    let repository = Repository::directory(cluster)?;
    production.sql("CREATE TABLE orders AS SELECT 1 AS id")?;
    repository.set_up(&production, &[])?.checked()?;

    // A cluster that is restored from a copy of the repository does not know the original.
    let elsewhere = cluster.client().sh("cp -a 'the backups' elsewhere; realpath elsewhere")?;
    Repository { location: elsewhere, access: Vec::new(), server: None }.init(&drill, &[])?.checked()?;
    drill.start()?;
    wait_until("the second cluster takes a backup", TIMEOUT, || Ok(fixture::types(&drill)? == "full"))?;
    drill.sql("INSERT INTO orders VALUES (999)")?;
    drill.configure(serde_json::json!({"bootstrap": {"from_backup": null}}));
    drill.cli(&["reload"])?.checked()?;
    refused(repository.set_up(&drill, &["--stanza", "main"])?, "add --take-over")?;
    repository.set_up(&drill, &["--stanza", "main", "--take-over"])?.checked()?;
    wait_finding(&drill, "")?;
    drill.crash()?;

    production.sql("INSERT INTO orders VALUES (2)")?;
    production.cli(&["backup", "run"])?.checked()?;
    wait_finding(&production, "backup.history\tcritical")?;
    production.sql("INSERT INTO orders VALUES (3)")?;
    production.cli(&["backup", "verify"])?.checked()?;
    let copy = Copy::restore(&production, &["latest"])?;
    ensure!(copy.sql(ROWS)? == "1 2 3", "the copy has the rows {}", copy.sql(ROWS)?);
    let timeline = copy.fields["timeline"].to_string();
    production.crash()?;

    refused(repository.init(&new, &[])?, &format!("--timeline {timeline} (last archived"))?;
    repository.init(&new, &["--timeline", &timeline])?.checked()?;
    new.start()?;
    new.wait_sql(ROWS, "1 2 3")
}
