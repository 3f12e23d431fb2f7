//! Long transactions, silent proxies and leaders, and failovers.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::planned::{DRIVERS, SATURATING};
use super::{check_writer, start, switch_over, wait_synchronous};
use crate::application::{self, Application, PoolerHost};
use crate::cases::harness::{Cluster, Job, Node, Signal, TIMEOUT, Target, wait_until};
use crate::network::Rule;

/// Opens a transaction through the pooler that runs `statement`.
fn open_transaction(host: &PoolerHost, primary: &Node, statement: &str) -> Result<Job> {
    let job = host.spawn_sql("application_name=report", &["BEGIN", statement, "COMMIT"])?;
    let open = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'report' AND state <> 'idle'";
    primary.wait_sql(open, "1")?;
    Ok(job)
}

/// Runs `primacy switchover` on a terminal, and confirms it.
fn spawn_confirmed_switchover(member: &Node) -> Result<Job> {
    let command = format!("{} switchover -c {}", member.program(), member.config_file());
    member.spawn(&["sh", "-c", &format!("echo y | script -qec '{command}' /dev/null")])
}

pub(crate) fn long_transactions(cluster: &Cluster) -> Result<()> {
    let [first, second] = start::<2>(cluster, None)?;
    let host = PoolerHost::start(cluster, cluster.client(), &first)?;
    let mut writer = host.spawn_writer()?;

    println!("  a transaction of 10 s ends, and the switchover follows");
    let short = open_transaction(&host, &first, "SELECT pg_sleep(10)")?;
    spawn_confirmed_switchover(&second)?.wait(TIMEOUT)?.checked()?;
    short.wait(TIMEOUT)?.checked()?;
    ensure!(wait_synchronous(cluster)? == second && first.log().contains("postponed the switchover"));

    println!("  the operator interrupts a switchover that waits");
    let short = open_transaction(&host, &second, "SELECT pg_sleep(6)")?;
    let interrupted = spawn_confirmed_switchover(&first)?;
    second.wait_log("postponed the switchover")?;
    first.sh("pkill -INT -f '^[^ ]*primacy switchover'")?;
    interrupted.wait(TIMEOUT)?;
    short.wait(TIMEOUT)?.checked()?;
    sleep(Duration::from_secs(2));
    ensure!(cluster.wait_primary()? == second, "the interrupted switchover has continued");

    println!("  an idle transaction does not end");
    let postponements = || second.log().matches("postponed the switchover").count();
    let mut endless = open_transaction(&host, &second, r"\! sleep 600")?;
    let switchover = spawn_confirmed_switchover(&first)?;
    wait_until("the switchover is postponed", TIMEOUT, || Ok(postponements() == 2))?;
    ensure!(
        host.sql("", "SELECT pg_is_in_recovery()")? == "f",
        "the pooler serves while the switchover waits"
    );
    let refused = switchover.wait(2 * TIMEOUT)?;
    println!("{}", refused.text);
    let expected = ["application \"report\"", "idle in transaction", "--force"];
    ensure!(!refused.success && expected.iter().all(|text| refused.text.contains(text)), "{}", refused.text);
    ensure!(postponements() == 2, "the clients were stalled again");
    ensure!(cluster.wait_primary()? == second && endless.is_running());

    println!("  --force aborts it");
    ensure!(switch_over(cluster)? == first);
    host.sql("", "SELECT txid_current()")?;
    check_writer(&mut writer)
}

pub(crate) fn silent_proxy_and_leader(cluster: &Cluster) -> Result<()> {
    let [first, ..] = start::<3>(cluster, None)?;
    let mut host = PoolerHost::start(cluster, cluster.client(), &first)?;
    host.restart_with("drain_timeout: 8\npause_timeout: 10")?;
    wait_until("the former proxy is forgotten", TIMEOUT, || {
        Ok(first.get("/diagnostics")?.body["poolers"].as_array().is_some_and(|all| all.len() == 2))
    })?;

    println!("  the proxy is frozen");
    host.proxy.signal("STOP")?;
    let began = Instant::now();
    first.cli(&["switchover", "--force"])?.checked()?;
    println!("  the switchover took {:.1} s with a drain_timeout of 8 s", began.elapsed().as_secs_f64());
    host.proxy.signal("CONT")?;
    ensure!(first.log().contains("a proxy has not drained its PgBouncer"));
    wait_until("the pooler serves", TIMEOUT, || host.sql("", "SELECT txid_current()").map(|_| true))?;

    println!("  all agents freeze during a pause");
    let primary = wait_synchronous(cluster)?;
    let _open = open_transaction(&host, &primary, "SELECT pg_sleep(600)")?;
    let _switchover =
        primary.spawn(&[&primary.program(), "switchover", "--force", "-c", &primary.config_file()])?;
    wait_until("the pooler is paused", TIMEOUT, || Ok(host.metric("pooler_paused")? == 1))?;
    let nodes = cluster.nodes::<3>();
    nodes.iter().try_for_each(|node| node.signal(&[Target::Agent], Signal::Stop))?;
    wait_until("the proxy ends the pause", TIMEOUT, || Ok(host.metric("pooler_paused")? == 0))?;
    ensure!(host.proxy.job.text().contains("within pause_timeout"), "{}", host.proxy.job.text());
    nodes.iter().try_for_each(|node| node.signal(&[Target::Agent], Signal::Continue))?;
    wait_until("the pooler serves", TIMEOUT, || host.sql("", "SELECT txid_current()").map(|_| true))
}

/// Each connection to the lost server can fail one transaction. A worker can meet two of them, because the server's processes
/// do not all die at once.
pub(super) fn failover(cluster: &Cluster) -> Result<()> {
    const WORKERS: usize = 4;
    application::install(cluster)?;
    let [first, ..] = start::<3>(cluster, None)?;
    let host = PoolerHost::start(cluster, cluster.client(), &first)?;
    let mut applications = Vec::new();
    for driver in DRIVERS {
        applications.push(Application::start_on(&host.shell, driver, &host.pooled, SATURATING)?);
    }
    for is_power_loss in [true, false] {
        let old = wait_synchronous(cluster)?;
        host.shell.sh("rm -f go-on")?;
        let idle = host.spawn_sql(
            "",
            &["SELECT 1", r"\! until [ -e go-on ]; do sleep 0.1; done", "SELECT txid_current()"],
        )?;
        wait_until("the idle client has connected", TIMEOUT, || Ok(!idle.text().is_empty()))?;
        // The pool is still growing until each worker has had a connection of its own.
        let connections = (host.metric("pool_servers")? as usize).max(DRIVERS.len() * WORKERS);
        let mut failures = Vec::new();
        if is_power_loss {
            println!("  the primary's host loses power");
            cluster.lab().set_rules(Rule::isolate(old.host))?;
            old.crash()?;
            applications.iter().try_for_each(|application| application.wait_moved_from(old.host))?;
        } else {
            println!("  the primary's PostgreSQL is killed");
            old.signal(&[Target::Postmaster, Target::Checkpointer, Target::Backends], Signal::Kill)?;
        }
        sleep(Duration::from_secs(1));
        for application in &mut applications {
            let period = application.end_period()?;
            println!(
                "    {}: {} requests failed; outage {:.1} s",
                application.name,
                period.failures.len(),
                period.outage
            );
            failures.extend(period.failures);
        }
        let is_rejection = |failure: &String| failure.contains("login");
        ensure!(failures.len() <= connections && !failures.iter().any(is_rejection), "{failures:#?}");
        host.shell.sh("touch go-on")?;
        idle.wait(TIMEOUT)?.checked()?;
        if is_power_loss {
            cluster.lab().set_rules(Vec::new())?;
            old.start()?;
        }
    }
    let primary = cluster.wait_primary()?;
    for application in applications {
        let report = application.report(&primary)?;
        ensure!(report.lost == 0, "{}: {report}", application.name);
    }
    Ok(())
}

/// PgBouncer's login reaches a server that has crashed, because the agent is late.
pub(crate) fn login_after_crash(cluster: &Cluster) -> Result<()> {
    let [primary, _] = start::<2>(cluster, None)?;
    let host = PoolerHost::start(cluster, cluster.client(), &primary)?;
    let after = |file: &str| {
        let wait = format!(r"\! until [ -e {file} ]; do sleep 0.01; done");
        let client = host.spawn_sql("", &["SELECT 1", &wait, "SELECT txid_current()"])?;
        wait_until("the client has connected", TIMEOUT, || Ok(!client.text().is_empty()))?;
        anyhow::Ok(client)
    };
    let first = after("first")?;
    let second = after("second")?;
    primary.signal(&[Target::Agent], Signal::Stop)?;
    // The postmaster waits for the stopped process before it recovers.
    primary.sh("pkill -STOP -f '^postgres: .*walwriter'")?;
    primary.signal(&[Target::Checkpointer], Signal::Kill)?;
    sleep(Duration::from_millis(100));
    host.shell.sh("touch first")?;
    wait_until("the login fails", TIMEOUT, || Ok(host.proxy.job.text().contains("login failed")))?;
    host.shell.sh("touch second")?;
    sleep(Duration::from_millis(200));
    primary.signal(&[Target::Agent], Signal::Continue)?;
    first.wait(TIMEOUT)?.checked()?;
    second.wait(TIMEOUT)?.checked().map(drop)
}

/// A cancel request ends the statement for which a drain waits, and harms no other client of its pool.
pub(super) fn cancel_in_pause(cluster: &Cluster) -> Result<()> {
    let [first, second] = start::<2>(cluster, None)?;
    let mut host = PoolerHost::start(cluster, cluster.client(), &first)?;
    host.restart_with("drain_timeout: 60\npause_timeout: 90")?;
    let mut writer = host.spawn_pgbench("", "-c8 -R200", "SELECT 1;")?;
    let long = host.spawn_sql("application_name=report", &["SELECT pg_sleep(600)"])?;
    first.wait_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1")?;
    let switchover = first.spawn(&[&first.program(), "switchover", "--force", "-c", &first.config_file()])?;
    wait_until("the pooler is paused", TIMEOUT, || Ok(host.metric("pooler_paused")? == 1))?;
    host.shell.sh("pkill -INT -x psql")?;
    let cancelled = long.wait(TIMEOUT)?.text;
    ensure!(cancelled.contains("canceling statement due to user request"), "{cancelled}");
    switchover.wait(TIMEOUT)?.checked()?;
    ensure!(cluster.wait_primary()? == second);
    host.sql("", "SELECT txid_current()")?;
    check_writer(&mut writer)
}

/// A client stops reading a large result, and the operator ends its session.
pub(super) fn stalled_client(cluster: &Cluster) -> Result<()> {
    let [first, second] = start::<2>(cluster, None)?;
    let host = PoolerHost::start(cluster, cluster.client(), &first)?;
    let copy = r"\copy (SELECT repeat('x', 1000) FROM generate_series(1, 1000000)) TO PROGRAM 'sleep 600'";
    let _stalled = host.spawn_sql("", &[copy])?;
    let blocked = "FROM pg_stat_activity WHERE usename = 'app' AND wait_event = 'ClientWrite'";
    first.wait_sql(&format!("SELECT count(*) {blocked}"), "1")?;
    sleep(Duration::from_secs(3));
    ensure!(host.metric("pool_servers_busy")? == 1, "a client with a live session was disconnected");
    first.sql(&format!("SELECT pg_terminate_backend(pid) {blocked}"))?;
    wait_until("the pooler disconnects the client", TIMEOUT, || Ok(host.metric("pool_servers_busy")? == 0))?;
    spawn_confirmed_switchover(&first)?.wait(TIMEOUT)?.checked()?;
    ensure!(cluster.wait_primary()? == second && !first.log().contains("postponed the switchover"));
    Ok(())
}
