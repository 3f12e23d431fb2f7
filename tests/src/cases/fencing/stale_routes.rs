//! Cases for clients whose Service, DNS name or virtual address still leads to a former primary.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Case, Cluster, Job, Node, Signal, TIMEOUT, Target, wait_until};

pub(crate) const CASES: &[Case] =
    &[Case::quick("stale-route-switchover", switchover), Case::full("stale-route-failover", failover)];

/// Like a pool, this client reconnects only when its session ends. The file `route` has the address.
const WRITER: &str = r#"while :; do
    while sleep 0.1 && echo 'INSERT INTO t VALUES (1);'; do :; done | psql -Xq -h "$(cat route)" -U app postgres
done"#;

/// Keeps psql idle until the file `finish` exists.
const IDLE: &str = "\\! until test -e finish; do sleep 0.1; done";

const LONG_QUERY: &str =
    "DO $$ BEGIN WHILE NOT EXISTS (TABLE done) LOOP PERFORM pg_sleep(0.1); END LOOP; END $$";

/// The timeout does not expire before [`move_route`], however slow the machine is.
fn start(cluster: &Cluster) -> Result<[Node; 2]> {
    cluster.dcs(json!({ "primacy": { "stale_route_timeout": "1h" } }));
    let [first, second] = cluster.start()?;
    first
        .sql("CREATE USER app; CREATE TABLE t (id int); CREATE TABLE done (); GRANT ALL ON t, done TO app")?;
    second.wait_sql("SELECT count(*) FROM t", "0")?;
    cluster.wait_electable(&[&second])?;
    Ok([first, second])
}

fn strand_writer(cluster: &Cluster, former: &Node) -> Result<Job> {
    former.wait_ok("/replica")?;
    cluster.client().sh(&format!("echo {} > route", former.host.address()))?;
    let writer = cluster.client().spawn(&["sh", "-c", WRITER])?;
    wait_until("the writer is on the standby", TIMEOUT, || {
        Ok(writer.text().contains("read-only transaction"))
    })?;
    Ok(writer)
}

fn move_route(cluster: &Cluster, primary: &Node) -> Result<()> {
    cluster.client().sh(&format!("echo {} > route", primary.host.address()))?;
    primary.cli(&["edit-config", "--force", "--set", "primacy.stale_route_timeout=1"])?.checked()?;
    wait_until("the writer commits on the new primary", TIMEOUT, || {
        Ok(primary.sql("SELECT count(*) FROM t")? != "0")
    })
}

fn wait_connected(job: Job) -> Result<Job> {
    wait_until("the session has begun", TIMEOUT, || Ok(job.text().contains("connected")))?;
    Ok(job)
}

/// A session from the client host that runs `statement`, idles, and succeeds only if it is still open afterwards.
fn session(cluster: &Cluster, node: &Node, options: &str, statement: &str) -> Result<Job> {
    let conninfo = format!("host={} dbname=postgres {options}", node.host.address());
    wait_connected(
        cluster.client().spawn_sql(&conninfo, &["\\! echo connected", statement, IDLE, "SHOW port"])?,
    )
}

fn switchover(cluster: &Cluster) -> Result<()> {
    let [first, second] = start(cluster)?;
    cluster.switchover(&first, &second)?;
    let _writer = strand_writer(cluster, &first)?;
    let backup = match first.sql("SHOW server_version_num")?.starts_with("14") {
        true => "SELECT pg_start_backup('test', true, false)",
        false => "SELECT pg_backup_start('test', true)",
    };
    let mut spared = vec![
        session(cluster, &first, "user=postgres", backup)?,
        session(cluster, &first, "user=app application_name=pg_dump", "SELECT 1")?,
        session(cluster, &first, "user=rewinder password=lab-rewind application_name=h2", "SELECT 1")?,
        session(
            cluster,
            &first,
            "user=replicator password=lab-replication replication=true",
            "IDENTIFY_SYSTEM",
        )?,
        wait_connected(first.spawn_sql("postgres", &["\\! echo connected", IDLE, "SELECT 1"])?)?,
        session(cluster, &second, "user=app", "SELECT 1")?,
    ];
    let report = session(
        cluster,
        &first,
        "user=app application_name=report",
        &format!("{LONG_QUERY}; SELECT 'complete'"),
    )?;
    let report_state = "SELECT state FROM pg_stat_activity WHERE application_name = 'report'";
    first.wait_sql(report_state, "active")?;
    move_route(cluster, &second)?;
    first.wait_log("ended client sessions on this former primary")?;

    // A restarted agent ends the last old session, but not that of a reader who has reconnected.
    spared.push(session(cluster, &first, "user=app", "SELECT 1")?);
    first.signal(&[Target::Agent], Signal::Kill)?;
    second.sql("INSERT INTO done DEFAULT VALUES")?;
    first.wait_sql(report_state, "")?;
    ensure!(report.text().contains("complete"), "the long query was interrupted: {}", report.text());
    wait_until("the agent has finished", TIMEOUT, || {
        Ok(!first.home().join("data.run/routed.json").exists())
    })?;
    cluster.client().sh("touch finish")?;
    first.sh("touch finish")?;
    spared.into_iter().try_for_each(|job| job.wait(TIMEOUT)?.checked().map(drop))
}

/// The agent that ends the sessions has never been the primary's.
fn failover(cluster: &Cluster) -> Result<()> {
    let [first, second] = start(cluster)?;
    first.crash()?;
    second.wait_ok("/primary")?;
    first.start()?;
    cluster.wait_healthy()?;
    let _writer = strand_writer(cluster, &first)?;
    move_route(cluster, &second)
}
