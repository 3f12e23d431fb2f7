//! The pooled port for reads.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{check_writer, start, switch_over};
use crate::application::PoolerHost;
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};

pub(super) fn follow_the_standbys(cluster: &Cluster) -> Result<()> {
    let [first, second] = start::<2>(cluster, None)?;
    let host = PoolerHost::start(cluster, cluster.client(), &first)?;
    let reads = format!("port={}", PoolerHost::READ_PORT);
    let leads_to = |member: &Node| {
        wait_until(&format!("new clients read from {member:?}"), TIMEOUT, || {
            Ok(host.sql(&reads, "SELECT host(inet_server_addr())")? == member.host.address())
        })
    };
    leads_to(&second)?;
    let mut reader = host.spawn_pgbench(&reads, "-c4 -R50", "SELECT 1;")?;
    wait_until("the readers are counted", TIMEOUT, || Ok(host.metric("read_only_pool_clients")? == 4))?;
    first.sql("ALTER ROLE app SET TimeZone = 'Asia/Tokyo'")?;
    wait_until("a setting arrives", TIMEOUT, || Ok(host.sql(&reads, "SHOW TimeZone")? == "Asia/Tokyo"))?;

    println!("  the standby replays a change late");
    second.sql("SELECT pg_wal_replay_pause()")?;
    first.sql("ALTER ROLE app SET TimeZone = 'Europe/Paris'")?;
    sleep(Duration::from_secs(2));
    second.sql("SELECT pg_wal_replay_resume()")?;
    wait_until("that arrives too", TIMEOUT, || Ok(host.sql(&reads, "SHOW TimeZone")? == "Europe/Paris"))?;

    println!("  a report on the standby does not delay a switchover");
    let _report = host.spawn_sql(&reads, &["SELECT pg_sleep(600)"])?;
    second.wait_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1")?;
    switch_over(cluster)?;
    let log = host.proxy.job.text();
    ensure!(!log.contains("still open after drain_timeout"), "{log}");

    println!("  the readers leave the new primary");
    leads_to(&first)?;
    check_writer(&mut reader)
}
