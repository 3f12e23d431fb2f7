//! A repository whose file server does not answer.

use anyhow::{Result, ensure};

use super::fixture::{self, Repository, as_root};
use crate::cases::harness::{Cluster, TIMEOUT, wait_until};

/// A planned switchover hands over after a clean shutdown, although `archive_command` cannot be killed.
pub(super) fn switchover(cluster: &Cluster) -> Result<()> {
    let (ledger, [a, b]) = fixture::start(cluster)?;
    let repository = Repository::directory(cluster)?;
    repository.set_up(&a, &[])?.checked()?;
    let old = cluster.wait_healthy()?;
    let new = if old == a { &b } else { &a };
    // A FUSE mount without a server stands for a hard NFS mount. Later lookups of a name wait uninterruptibly for the first.
    let location = &repository.location;
    as_root(
        &old,
        &format!(
            "exec 3<>/dev/fuse; mount -ic -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0,allow_other hung '{location}'
             sleep 1000 >/dev/null 2>&1 &
             exec 3>&-; ls '{location}/archive' >/dev/null 2>&1 &
             sleep 1"
        ),
    )?;
    ledger.write(&old)?;
    old.sql("SELECT pg_switch_wal()")?;
    wait_until("archive_command hangs", TIMEOUT, || old.sh("pgrep -r D -f archive-pus[h]").map(|_| true))?;

    cluster.switchover(&old, new)?;
    ledger.write(new)?;
    ensure!(ledger.missing(new)?.is_empty(), "the new primary lacks commits");
    ensure!(old.sh("pgrep -r D -f archive-pus[h]").is_ok(), "the command has not survived its kill");
    for fault in ["have not exited yet", "not shut down cleanly"] {
        ensure!(!old.log().contains(fault), "the former primary reports {fault:?}");
    }
    old.wait_ok("/replica")
}
