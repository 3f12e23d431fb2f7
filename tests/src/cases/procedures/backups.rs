//! The procedures of restore.md and backups.md.

use anyhow::Result;

use super::deployment::{self, Deployment};
use super::ledger::Rows;
use crate::cases::harness::Cluster;

pub fn copy_standby(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    let client = site.ledger.keep_writing(&[&a, &b, &c])?;
    deployment::refused(c.cli(&["reinit", "nobody", "--force"])?, "nobody")?;
    cluster.switchover(&a, &b)?;
    drop(client);
    site.check(&[&a, &b, &c], &Rows::new())
}
