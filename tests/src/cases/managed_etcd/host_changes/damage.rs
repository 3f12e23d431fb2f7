//! "Damaged data" in managed-etcd.md, and a start without etcd's volume.

use anyhow::{Result, ensure};

use super::hosts::{self, default_etcd, wait_members, wait_replaced};
use crate::cases::harness::{Cluster, TIMEOUT, wait_until};
use crate::cluster::deployment::refused;

const LAG: usize = 11111;

/// Changes the setting in etcd's database, which has no checksums.
const CHANGE_VALUE: &str = r#"cd etcd/data/member/snap; export LC_ALL=C
    sed -i 's/failover":11111/failover":99999/g' db; grep -q 'failover":99999' db"#;

pub(super) fn replaced(cluster: &Cluster) -> Result<()> {
    let [a, b, c] = hosts::start(cluster, &default_etcd(cluster))?;
    hosts::set_lag(&a, LAG)?;
    let erase_header = "dd if=/dev/zero of=etcd/data/member/snap/db bs=8192 count=1 conv=notrunc";
    for (node, damage, finding) in [
        (&b, CHANGE_VALUE, "differ from those of the majority"),
        (&c, erase_header, "keeps exiting on its data"),
    ] {
        let old = wait_members(node, 3)?;
        hosts::stop(node)?;
        node.sh(damage)?;
        node.start()?;
        wait_replaced(node, 3, &old)?;
        ensure!(node.log().contains(finding));
        hosts::wait_lag(node, LAG)?;
        node.sh("ls -d etcd/data.old-*")?;
    }
    ensure!(cluster.wait_healthy()? == a && a.sh("ls -d etcd/data.old-*").is_err());
    hosts::check_writes(&[&a, &b, &c])
}

/// The only voter is damaged, so the learner has the only intact copy.
pub(crate) fn disputed(cluster: &Cluster) -> Result<()> {
    let [a, b] = hosts::start(cluster, &default_etcd(cluster))?;
    hosts::set_lag(&a, LAG)?;
    hosts::stop(&a)?;
    a.sh(CHANGE_VALUE)?;
    a.start()?;
    b.wait_log("no majority shows which are right")?;
    wait_until("the commands report it", TIMEOUT, || {
        refused(a.cli(&["etcd", "status"])?, "keys differ on h1, h2")?;
        refused(a.cli(&["doctor"])?, "Damaged data").map(|()| true)
    })?;
    hosts::check_writes(&[&a, &b])?;
    if cluster.wait_healthy()? == a {
        cluster.switchover(&a, &b)?;
    }
    a.stop()?;
    [&b, &a].into_iter().try_for_each(hosts::stop)?;
    b.cli(&["etcd", "recover", "--accept-loss"])?.checked()?;
    b.start()?;
    b.wait_ok("/primary")?;
    a.start()?;
    wait_members(&a, 2)?;
    hosts::wait_lag(&a, LAG)?;
    hosts::check_writes(&[&a, &b])
}

/// Without the volume, the agent replaces its member. In the second round, the new member does not get to start.
pub(crate) fn missing_volume(cluster: &Cluster) -> Result<()> {
    let etcd = default_etcd(cluster);
    let [_, _, node] = hosts::start(cluster, &etcd)?;
    for starts in [true, false] {
        let old = wait_members(&node, 3)?;
        hosts::stop(&node)?;
        node.sh("mv etcd volume")?;
        hosts::install_script(&node, &etcd, &format!("{starts} || [ $1 = --version ] || exit 7"))?;
        node.start()?;
        if starts { wait_replaced(&node, 3, &old) } else { node.wait_log("etcd exited with code 7") }?;
        hosts::stop(&node)?;
        node.sh("rm -r etcd; mv volume etcd")?;
        hosts::install(&node, &etcd)?;
        node.start()?;
        wait_replaced(&node, 3, &old)?;
    }
    Ok(())
}
