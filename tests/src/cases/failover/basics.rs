//! Cases for ordinary operation. They also serve as examples of the harness.

use anyhow::Result;

use crate::cases::harness::{Case, Cluster, Tool};

pub(crate) const CASES: &[Case] = &[
    Case::full("crash-and-rejoin", crash_and_rejoin),
    Case::full("restore-cp", |cluster| restore(cluster, Tool::Cp)),
    Case::full("restore-pgbackrest", |cluster| restore(cluster, Tool::PgBackRest)),
];

fn crash_and_rejoin(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [first, second] = cluster.start()?;
    first.sql("CREATE TABLE t AS SELECT 42")?;
    first.crash()?;
    second.wait_ok("/primary")?;
    assert_eq!(second.sql("TABLE t")?, "42");
    first.start()?;
    assert_eq!(cluster.wait_healthy()?, second);
    cluster.switchover(&second, &first)?;
    second.stop()?;
    assert!(first.cli(&["list"])?.checked()?.contains("Leader"));
    Ok(())
}

fn restore(cluster: &Cluster, tool: Tool) -> Result<()> {
    let archive = cluster.archive(tool)?;
    let [primary] = cluster.start()?;
    let backup = archive.backup(&primary)?;
    primary.sql("CREATE TABLE t AS SELECT generate_series(1, 100)")?;
    archive.flush(&primary, 60)?;
    assert_eq!(archive.restore(&backup)?.sql("SELECT count(*) FROM t")?, "100");
    Ok(())
}
