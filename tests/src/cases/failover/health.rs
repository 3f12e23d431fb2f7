//! Cases for distinguishing a busy primary from a hung one.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use crate::cases::harness::{Case, Cluster, Node, wait_until};

pub(crate) const CASES: &[Case] = &[
    Case::full("catalog-lock-is-no-hang", catalog_lock),
    Case::full("crash-recovery-is-no-hang", crash_recovery),
    Case::full("frozen-postmaster", frozen_postmaster),
];

const STARTED: &str = "SELECT pg_postmaster_start_time()";

/// The duration of a stall: several times the `health_age` that these cases set.
const STALL: Duration = Duration::from_secs(10);

fn start(cluster: &Cluster) -> Result<[Node; 2]> {
    cluster.configure(json!({"primacy": {"health_age": 3}}));
    cluster.start()
}

/// A catalog lock that blocks all logins is not a hang, even after the agent has lost its own sessions.
fn catalog_lock(cluster: &Cluster) -> Result<()> {
    let [primary, _standby] = start(cluster)?;
    let started = primary.sql(STARTED)?;
    let terminate =
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'primacy'";
    let hold = format!("SELECT pg_sleep({})", STALL.as_secs());
    primary.sql_in("postgres", &["BEGIN", "REINDEX TABLE pg_authid", terminate, &hold, "COMMIT"])?;
    assert_eq!(cluster.wait_healthy()?, primary);
    assert_eq!(primary.sql(STARTED)?, started);
    Ok(())
}

/// A long crash recovery is not a hang. The case simulates one by suspending the startup process.
fn crash_recovery(cluster: &Cluster) -> Result<()> {
    let [primary, _standby] = start(cluster)?;
    let started = primary.sql(STARTED)?;
    let checkpointer = primary.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")?;
    primary.sql("CREATE TABLE t AS SELECT generate_series(1, 1000000)")?;
    let suspend =
        "until pid=$(pgrep -P $(head -1 data/postmaster.pid) -f ': startup'); do :; done; kill -STOP $pid";
    primary.sh(&format!("kill -KILL {checkpointer}; {suspend}"))?;
    wait_until("the primary is unavailable", 60, || Ok(!primary.is_ok("/primary")))?;
    sleep(STALL);
    primary.thaw();
    assert_eq!(cluster.wait_healthy()?, primary);
    assert_eq!(primary.sql(STARTED)?, started);
    Ok(())
}

/// A frozen postmaster causes a failover: the agent's open sessions still work, but no client can connect.
fn frozen_postmaster(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = start(cluster)?;
    primary.sh("kill -STOP $(head -1 data/postmaster.pid)")?;
    standby.wait_ok("/primary")
}
