//! Planned changes with many clients and roles.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::{check_writer, start, switch_over};
use crate::application::PoolerHost;
use crate::cases::harness::{Cluster, TIMEOUT, wait_until};

const ROLES: usize = 10_000;
const TENANTS: usize = 50;
const CLIENTS_EACH: usize = 40;
const SWITCHOVERS: usize = 10;

/// Seconds for the logins of all clients, each of which hashes its password.
const LOGIN_TIMEOUT: u64 = 300;

pub(super) fn many_clients_and_roles(cluster: &Cluster) -> Result<()> {
    let [first, _] = start::<2>(cluster, None)?;
    // Hashing a password for each role would take minutes.
    first.sql(&format!(
        "DO 'BEGIN FOR n IN 1..{ROLES} LOOP EXECUTE format(''CREATE ROLE t%s LOGIN'', n); END LOOP; END';
         UPDATE pg_authid SET rolpassword = (SELECT rolpassword FROM pg_authid WHERE rolname = 'app') WHERE rolname ~ '^t[0-9]'"
    ))?;
    let mut host = PoolerHost::start(cluster, cluster.client(), &first)?;
    host.restart_with("settings: {default_pool_size: 1}")?;
    let options = format!("-c{CLIENTS_EACH} -R4");
    let spawn = |number| host.spawn_pgbench(&format!("user=t{number}"), &options, "SELECT txid_current();");
    let mut tenants = (1..=TENANTS).map(spawn).collect::<Result<Vec<_>>>()?;
    wait_until("all clients are connected", LOGIN_TIMEOUT, || {
        Ok(host.metric("pool_clients")? as usize == TENANTS * CLIENTS_EACH)
    })?;
    println!("  PgBouncer has {} kB", host.shell.sh("ps -o rss= -p $(pgrep -nx pgbouncer)")?);

    let began = Instant::now();
    first.sql("CREATE ROLE later LOGIN PASSWORD 'app'")?;
    wait_until("a new role logs in", TIMEOUT, || host.sql("user=later", "SELECT 1").map(|_| true))?;
    println!("  a new role has logged in after {:.1} s", began.elapsed().as_secs_f64());

    for number in 1..=SWITCHOVERS {
        let primary = switch_over(cluster)?;
        let served = "SELECT count(DISTINCT usename) FROM pg_stat_activity WHERE usename ~ '^t[0-9]'";
        let result = primary.wait_sql(served, &TENANTS.to_string());
        tenants.iter_mut().try_for_each(check_writer)?;
        result?;
        if number == SWITCHOVERS / 2 {
            host.hand_over("USR2")?;
        }
    }
    ensure!(host.sql("user=t1", "SELECT pg_is_in_recovery()")? == "f");
    tenants.iter_mut().try_for_each(check_writer)
}
