//! Upgrades that succeed while clients write.

use crate::cluster::pgbench::{self, ROWS};
use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::fixture::{
    NEW, UPGRADE_TIMEOUT, add_earlier_quarantine, await_stage, check, delete_old_directories, is_linked,
    new_programs, remove, spawn, start, upgrade,
};
use crate::cases::backup::fixture::{Copy, Repository, now, provide_pgbackrest, types};
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_for, wait_until};
use crate::cluster::deployment::refused;
use crate::cluster::ledger::{self, Ledger, Rows};
use crate::cluster::pgbouncer::{Pooler, section};
use crate::network::CLIENT;
use crate::system::postgres;

/// Objects whose files or catalogs an upgrade treats specially. `/dev/shm` is another file system on each host.
const OBJECTS: [&str; 10] = [
    "CREATE TABLESPACE space LOCATION '/dev/shm/space'",
    "CREATE EXTENSION pg_trgm; CREATE EXTENSION amcheck",
    "CREATE TABLE mixed TABLESPACE space AS SELECT n, repeat(md5(n::text), 1 + n % 1000 / 999 * 9000) t FROM generate_series(1, 20000) n",
    "CREATE INDEX ON mixed USING gin (left(t, 8) gin_trgm_ops) TABLESPACE space; CREATE INDEX ON mixed (n); DELETE FROM mixed WHERE n < 3000",
    "CREATE UNLOGGED TABLE cache (n serial PRIMARY KEY); INSERT INTO cache DEFAULT VALUES",
    "CREATE SEQUENCE counter; SELECT setval('counter', 77), lo_from_bytea(7, 'large')",
    "CREATE DATABASE \"o'ther \"\"one\"\"\" TABLESPACE space",
    "VACUUM FULL pg_class, pg_proc, pg_largeobject",
    "VACUUM",
    "ALTER SYSTEM SET temp_buffers = '9MB'",
];

const CONTENTS: &str = "SELECT (SELECT sum(hashtext(x::text)) FROM mixed x), (SELECT sum(abalance) FROM pgbench_accounts), lo_get(7), \
                        (SELECT count(*) FROM mixed WHERE left(t, 8) LIKE '%abc%')";

/// Two members, whose clients wait in PgBouncer, and in the proxy for longer than its `hold_timeout`.
pub(super) fn briefly(cluster: &Cluster) -> Result<()> {
    let pooler = Pooler::start(&cluster.client(), CLIENT, "")?;
    cluster.configure(section(&[&pooler]));
    cluster.configure(json!({"primacy": {"pgbouncer": {"drain_timeout": 30, "pause_timeout": 100}}}));
    cluster.configure(json!({"proxy": {"read_write": "127.0.0.1:5000", "hold_timeout": 2}}));
    let (ledger, nodes) = start::<2>(cluster)?;
    let [a, b] = &nodes;
    pgbench::create_tables(a, "", 1)?;
    nodes.iter().try_for_each(add_earlier_quarantine)?;
    pooler.wait_serves(a.host)?;
    let (load, command) = (pooler.pgbench("-c 2 -R 20")?, spawn(b, &["--force", "--no-rehearsal"])?);
    await_stage(b, 0, "running pg_upgrade")?;
    let query = "SELECT current_setting('server_version_num')::int / 10000, current_setting('synchronous_standby_names')";
    let held = b.spawn_sql("host=127.0.0.1 port=5000 user=postgres connect_timeout=300", &[query])?;
    let printed = command.wait(UPGRADE_TIMEOUT)?.checked()?;
    println!("{printed}");
    let first = held.wait(TIMEOUT)?.checked()?;
    ensure!(
        first.starts_with(&format!("{NEW}|")) && first.contains("h2"),
        "the first connection has found {first}"
    );
    let transactions = load.finish()?;
    ensure!(
        check(cluster, &ledger, &nodes, NEW)? == *a && is_linked(a)? && is_linked(b)?,
        "another member leads, or one was cloned"
    );
    ensure!(printed.contains("accepts writes again"), "the command has not reported the first commit");
    let history = a.cli(&["history"])?.checked()?;
    ensure!(history.contains("| upgrade "), "{history}");
    refused(a.cli(&["upgrade-postgres", "--delete-old", "--force"])?, "pass --without-backup")?;
    delete_old_directories(&nodes, &printed, &["--without-backup"])?;
    ensure!(a.sql(ROWS)? == transactions.to_string(), "pgbench has counted {transactions} transactions");
    Ok(())
}

/// Three members with a tablespace and extensions, and with managed backups.
pub(super) fn completely(cluster: &Cluster) -> Result<()> {
    provide_pgbackrest(cluster, NEW)?;
    let repository = Repository::directory(cluster)?;
    cluster.dcs(json!({"primacy": {"backup": {"repository": repository.location}}}));
    let pooler = Pooler::start(&cluster.client(), CLIENT, "")?;
    cluster.configure(section(&[&pooler]));
    let (ledger, nodes) = start::<3>(cluster)?;
    let [a, b, _] = &nodes;
    nodes.iter().try_for_each(|node| node.sh("mkdir /dev/shm/space").map(drop))?;
    OBJECTS.iter().try_for_each(|statement| a.sql(statement).map(drop))?;
    a.run(&["pgbench", "-iq", "-s2", "-IdtGvp", "--index-tablespace=space"])?;
    a.cli(&["backup", "run", "--full"])?.checked()?;
    pooler.wait_serves(a.host)?;
    let (loads, writer) =
        ([pooler.pgbench("-c 4 -R 100")?, pooler.pgbench("-c 2 -R 4 -C")?], ledger.keep_writing(&[a])?);
    let (mixed, old_rows) = (a.sql("SELECT sum(hashtext(x::text)) FROM mixed x")?, ledger::rows(a)?);
    std::thread::sleep(std::time::Duration::from_secs(1));
    let before = now(a)?;
    nodes.iter().try_for_each(add_earlier_quarantine)?;
    let printed = upgrade(b, &["--accept-loss"])?.checked()?;
    println!("{printed}");
    let transactions = loads.into_iter().map(|load| load.finish()).sum::<Result<u64>>()?;
    drop(writer);
    println!(
        "  PostgreSQL {} to {NEW}: {transactions} transactions through PgBouncer, none failed",
        postgres::major()?
    );
    ensure!(check(cluster, &ledger, &nodes, NEW)? == *a, "another member leads");
    ensure!(
        a.sql(ROWS)? == transactions.to_string() && a.sql(CONTENTS)?.starts_with(&mixed),
        "rows are missing"
    );
    let kept = "SELECT nextval('counter'), current_setting('temp_buffers'), (SELECT count(*) FROM cache), \
                (SELECT count(*) FROM pg_stats WHERE tablename = 'mixed')";
    ensure!(
        a.sql(kept)? == "78|9MB|1|2",
        "the sequence, the setting, the unlogged rows and the statistics are {}",
        a.sql(kept)?
    );
    nodes.iter().try_for_each(|node| {
        is_linked(node)?.then_some(()).with_context(|| format!("{node:?} was cloned"))
    })?;
    compare(a, &nodes)?;
    // The new version has skipped segment numbers.
    a.cli(&["backup", "run"])?.checked()?;
    std::thread::sleep(std::time::Duration::from_secs(20));
    let archive = a.get("/patroni")?.body["archive"].take();
    ensure!(archive["error"].is_null(), "{archive}");
    let primary = fail_over(cluster, &ledger, &nodes)?;
    wait_until("a full backup follows", TIMEOUT, || Ok(types(&primary)?.starts_with("full")))?;
    let file = a.run(&[
        "sh",
        "-c",
        "find \"$0\"/backup/lab-pg18/*F/*/ -type f -size +20k | head -1",
        &repository.location,
    ])?;
    a.run(&["sh", "-ec", "cp \"$0\" whole; truncate -s 100 \"$0\"", &file])?;
    refused(a.cli(&["upgrade-postgres", "--delete-old", "--force"])?, "the repository is damaged")?;
    a.run(&["cp", "whole", &file])?;
    delete_old_directories(&nodes, &printed, &[])?;
    compare(&primary, &nodes)?;
    let (count, copy) = (primary.sql("SELECT count(*) FROM ledger")?, Copy::restore(b, &[&now(&primary)?])?);
    ensure!(
        copy.sql(CONTENTS)? == primary.sql(CONTENTS)? && copy.sql("SELECT count(*) FROM ledger")? == count,
        "the copy differs"
    );
    copy.discard()?;
    read_old_version(b, &before, &mixed)?;
    go_back(cluster, &nodes, &repository, &old_rows)
}

/// Restores a copy at a `time` before the upgrade, when the table `mixed` had this `sum`.
fn read_old_version(node: &Node, time: &str, sum: &str) -> Result<()> {
    let copy = Copy::restore(node, &[time])?;
    let version = copy.sql("SHOW server_version")?;
    ensure!(version.starts_with(&postgres::major()?.to_string()), "the copy is of PostgreSQL {version}");
    ensure!(copy.sql("SELECT sum(hashtext(x::text)) FROM mixed x")? == sum, "the old copy has other rows");
    let name = copy.fields["copy"].as_str().context("no name")?;
    ensure!(!node.cli(&["restore", "--accept", name, "--accept-loss"])?.success, "the old copy was accepted");
    copy.discard()
}

/// Creates a new cluster from a backup of the old version, which must have the `old_rows`.
fn go_back(cluster: &Cluster, nodes: &[Node], repository: &Repository, old_rows: &Rows) -> Result<()> {
    println!("  the way back");
    let a = &nodes[0];
    remove(cluster, nodes)?;
    a.sh("mkdir /dev/shm/space")?;
    let refusal = repository.init(a, &["--stanza", "lab"])?;
    ensure!(!refusal.success && refusal.text.contains("in the stanza lab-pg18"), "{}", refusal.text);
    repository.init(a, &["--stanza", "lab", "--to", "latest"])?.checked()?;
    a.start()?;
    a.wait_ok("/primary")?;
    ensure!(
        a.sql("SHOW server_version")?.starts_with(&postgres::major()?.to_string()),
        "the old backup has another version"
    );
    ensure!(ledger::rows(a)?.is_superset(old_rows), "the old version's archive lacks commits");
    Ok(())
}

/// Checks that all members have the contents of `primary`, and pass `pg_amcheck`.
fn compare(primary: &Node, nodes: &[Node]) -> Result<()> {
    let (expected, amcheck) = (primary.sql(CONTENTS)?, format!("{}/pg_amcheck", new_programs()?));
    for node in nodes {
        node.wait_sql(CONTENTS, &expected)?;
        node.run(&[&amcheck, "--heapallindexed", "--database=postgres"])?;
    }
    Ok(())
}

/// Freezes the first member with changes that no standby has, and waits until it has been rewound. Returns the new primary.
fn fail_over(cluster: &Cluster, ledger: &Ledger, nodes: &[Node]) -> Result<Node> {
    let old = &nodes[0];
    old.sh("pkill -STOP -f 'walsende[r] '")?;
    old.sql("SET synchronous_commit = local; UPDATE mixed SET t = 'lost' WHERE n % 7 = 0")?;
    old.freeze()?;
    let new = wait_for("a failover", TIMEOUT, || Ok(nodes[1..].iter().find(|node| node.is_ok("/primary"))))?;
    new.sql("INSERT INTO cache DEFAULT VALUES")?;
    old.thaw();
    let primary = check(cluster, ledger, nodes, NEW)?;
    ensure!(old.log().contains("pg_rewind finished") && is_linked(old)?, "{old:?} was not rewound");
    ensure!(old.sql("SELECT count(*) FROM mixed WHERE t = 'lost'")? == "0", "the lost changes remain");
    compare(&primary, nodes).map(|()| primary)
}

/// A standby that has not replayed the shutdown checkpoint is cloned, and so is a new member. No file names the new programs.
pub(crate) fn with_delayed_standby(cluster: &Cluster) -> Result<()> {
    let [_, _, c] = cluster.nodes();
    c.configure(json!({"tags": {"nofailover": true}, "postgresql": {"recovery_conf": {"recovery_min_apply_delay": "1h"}}}));
    let (ledger, nodes) = start::<2>(cluster)?;
    let [a, b] = &nodes;
    c.start()?;
    c.wait_sql("SELECT count(*) FROM ledger", "20")?;
    ledger.write(a)?;
    add_earlier_quarantine(&c)?;
    let output = upgrade(a, &["--force"])?.checked()?;
    ensure!(output.contains("h3 delays its replay") && output.contains("h3 will be cloned"), "{output}");
    c.wait_sql("SELECT count(*) FROM ledger", "40")?;
    ensure!(is_linked(b)? && !is_linked(&c)?, "the wrong member was cloned");
    delete_old_directories(std::slice::from_ref(&c), &output, &["--without-backup"])?;

    println!("  a restart and a re-clone");
    c.stop()?;
    b.stop()?;
    b.sh("rm -r data")?;
    a.stop()?;
    nodes.iter().try_for_each(Node::start)?;
    check(cluster, &ledger, &nodes, NEW).map(drop)
}
