//! Compares the write pause with a stop, `pg_upgrade --link` and a start run directly. It prints the
//! figures, and asserts only the results.

use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::json;

use super::fixture::{NEW, UPGRADE_TIMEOUT, check, is_linked, new_programs, start, upgrade};
use crate::cases::harness::{Cluster, Node};
use crate::cluster::pgbouncer::{Pooler, section};
use crate::network::CLIENT;

/// Starts a copy of the primary as a separate server, and creates the new data directory. `$0` is the directory of the new programs.
const PREPARE: &str = r#"cd direct
echo "port = 7000
listen_addresses = ''
unix_socket_directories = '$PWD'
max_locks_per_transaction = 256" > old/postgresql.conf
pg_ctl -s -D old -l log start; psql -qh $PWD -p 7000 -c CHECKPOINT
"$0/initdb" --data-checksums --encoding=UTF8 --locale=C.UTF-8 -D new; cp old/postgresql.conf new/; sync"#;

const DIRECTLY: &str = r#"cd direct; old=$(dirname $(command -v pg_ctl)); pg_ctl -s -D old stop
"$0/pg_upgrade" --link --jobs=$(nproc) -b $old -d old -D new
"$0/pg_ctl" -s -D new -l log start; psql -qh $PWD -p 7000 -c 'CREATE TABLE first ()'"#;

const LONGEST_GAP: &str = "SELECT extract(epoch FROM max(gap)) FROM (SELECT mtime - lag(mtime) OVER (ORDER BY mtime) FROM pgbench_history) AS gaps (gap)";

/// The bytes that the host has received from others.
fn received(node: &Node) -> Result<u64> {
    Ok(node
        .sh("awk 'NR > 2 && $1 != \"lo:\" { sum += $2 } END { printf \"%.0f\", sum }' /proc/net/dev")?
        .parse()?)
}

pub(super) fn compare(cluster: &Cluster, scale: u32, tables: u32) -> Result<()> {
    let pooler = Pooler::start(&cluster.client(), CLIENT, "query_wait_timeout = 900")?;
    cluster.configure(section(&[&pooler]));
    cluster.parameters(json!({"max_locks_per_transaction": 256}));
    let (ledger, nodes) = start::<2>(cluster)?;
    let [a, b] = &nodes;
    let script =
        |text: &str| a.spawn(&["sh", "-ec", text, &new_programs()?])?.wait(UPGRADE_TIMEOUT)?.checked();
    script(&format!(
        "pgbench -iq -IdtGvp -s{scale}
         for n in $(seq {tables}); do echo \"CREATE TABLE t$n (n int PRIMARY KEY);\"; done | PGOPTIONS='-c synchronous_commit=off' psql -q"
    ))?;
    script(&format!(
        "PGPASSWORD=lab-replication pg_basebackup -U replicator -h {} -c fast -D direct/old; {PREPARE}",
        a.host.address()
    ))?;
    let began = Instant::now();
    script(DIRECTLY)?;
    let direct = began.elapsed().as_secs_f64();
    script("\"$0/pg_ctl\" -s -D direct/new stop; rm -r direct; sync")?;

    let estimate = upgrade(a, &["--check"])?.checked()?;
    println!("  {}", estimate.lines().find(|line| line.contains("rehears")).unwrap_or_default());
    pooler.wait_serves(a.host)?;
    let (before, load) = (received(b)?, pooler.pgbench("-c 1 -R 20")?);
    upgrade(a, &["--force", "--no-rehearsal"])?.checked()?;
    let (transactions, bytes) = (load.finish()?, received(b)? - before);
    let pause: f64 = a.sql(LONGEST_GAP)?.parse()?;
    let bundle = b
        .log()
        .lines()
        .find_map(|line| Some(line.split_once("fetched the new catalogs ")?.1.to_owned()))
        .unwrap_or_default();
    println!(
        "  scale {scale}, {tables} more tables: writes paused for {pause:.1} s; directly {direct:.1} s; ratio {:.2}. The standby received \
         {:.1} MB with the WAL of {transactions} transactions; the bundle {bundle}",
        pause / direct,
        bytes as f64 / 1e6
    );
    check(cluster, &ledger, &nodes, NEW)?;
    ensure!(
        is_linked(b)? && b.sql("SELECT count(*) FROM pgbench_accounts")? == (scale * 100_000).to_string(),
        "the standby was cloned, or differs"
    );
    Ok(())
}
