//! Measures the throughput of the pooler beside that of a PgBouncer with the same files that connects to the primary itself.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::planned::{DRIVERS, SATURATING};
use super::start;
use crate::application::{self, Application, LOGIN, PoolerHost, Route};
use crate::cases::harness::Cluster;
use crate::lab::program::Program;
use crate::system::postgres;

const ALONE_PORT: u16 = 6432;
const WITHOUT_RESET_PORT: u16 = 6433;
const ROUNDS: usize = 7;
const RUN: Duration = Duration::from_secs(3);

pub(crate) fn beside_pgbouncer_alone(cluster: &Cluster) -> Result<()> {
    application::install(cluster)?;
    let [primary, ..] = start::<3>(cluster, None)?;
    let pgbouncer = postgres::newest_pgbouncer()?;
    let host = PoolerHost::start(cluster, cluster.client(), &primary)?;
    host.shell.sh(&format!(
        "cp primacy-pooler-*/*.* . && sed -i -e 's/^[*] = .*/* = host={} port=5432/' \
         -e 's/^listen_port.*/listen_port = {ALONE_PORT}/' -e 's/^unix_socket_dir.*/unix_socket_dir =/' pgbouncer.ini",
        primary.host.address()
    ))?;
    let alone = Program::spawn(&host.shell, &["setsid", &pgbouncer.to_string_lossy(), "pgbouncer.ini"])?;
    alone.wait_listening(ALONE_PORT)?;
    let alone = host.pooled.with_port(PoolerHost::PORT, ALONE_PORT);
    primary.sql("GRANT CREATE ON SCHEMA public TO app")?;
    host.shell.sh(&format!("env {LOGIN} pgbench -iqs 10 '{}'", alone.libpq))?;
    compare("the four drivers", &host.pooled, &alone, |route| drivers(&host, route))?;
    compare("pgbench", &host.pooled, &alone, |route| pgbench(&host, route, ""))?;
    compare("pgbench -S", &host.pooled, &alone, |route| pgbench(&host, route, "-S"))?;
    host.shell.sh(&format!(
        "sed -e 's/^listen_port.*/listen_port = {WITHOUT_RESET_PORT}/' \
         -e 's/^server_reset_query_always.*/server_reset_query_always = 0/' pgbouncer.ini > no-reset.ini"
    ))?;
    let without_reset =
        Program::spawn(&host.shell, &["setsid", &pgbouncer.to_string_lossy(), "no-reset.ini"])?;
    without_reset.wait_listening(WITHOUT_RESET_PORT)?;
    let without_reset = host.pooled.with_port(PoolerHost::PORT, WITHOUT_RESET_PORT);
    println!("  PgBouncer alone with the reset query, relative to one without it:");
    compare("pgbench", &alone, &without_reset, |route| pgbench(&host, route, ""))?;
    compare("pgbench -S", &alone, &without_reset, |route| pgbench(&host, route, "-S"))
}

/// Prints the medians of alternating runs.
fn compare(load: &str, pooler: &Route, alone: &Route, measure: impl Fn(&Route) -> Result<f64>) -> Result<()> {
    let mut rates = Vec::new();
    let mut ratios = Vec::new();
    for _ in 0..ROUNDS {
        let rate = measure(pooler)?;
        rates.push(rate);
        ratios.push(rate / measure(alone)?);
    }
    rates.sort_by(f64::total_cmp);
    ratios.sort_by(f64::total_cmp);
    println!(
        "  {load}: {:.0} transactions/s, {:.2} of PgBouncer alone ({:.2} to {:.2})",
        rates[ROUNDS / 2],
        ratios[ROUNDS / 2],
        ratios[0],
        ratios[ROUNDS - 1]
    );
    Ok(())
}

fn drivers(host: &PoolerHost, route: &Route) -> Result<f64> {
    let mut applications = Vec::new();
    for driver in DRIVERS {
        applications.push(Application::start_on(&host.shell, driver, route, SATURATING)?);
    }
    let mut count =
        || applications.iter_mut().map(|it| Ok(it.end_period()?.acknowledged)).sum::<Result<usize>>();
    count()?;
    let began = Instant::now();
    sleep(RUN);
    Ok(count()? as f64 / began.elapsed().as_secs_f64())
}

fn pgbench(host: &PoolerHost, route: &Route, options: &str) -> Result<f64> {
    let seconds = RUN.as_secs();
    let text = host
        .shell
        .sh(&format!("setsid -w env {LOGIN} pgbench -nc8 -T{seconds} {options} '{}'", route.libpq))?;
    let rate = text.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
    rate.with_context(|| text.clone())
}
