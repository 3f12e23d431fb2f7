//! Every planned change, while four drivers on each of two hosts saturate the machine.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{start, switch_over, wait_synchronous};
use crate::application::{self, Application, Driver, Period, PoolerHost};
use crate::cases::harness::{Cluster, Node};
use crate::lab::shell::Shell;
use crate::network::SPARES;
use crate::system::postgres::{self, Choice};
use crate::tally::Skipped;

pub(crate) const DRIVERS: [Driver; 4] = [Driver::Psycopg, Driver::Jdbc, Driver::NodePostgres, Driver::Pgx];

const NEW_MAJOR: u32 = 18;
const SWITCHOVERS: usize = 10;

/// The time limit of a command, in seconds.
const COMMAND_TIMEOUT: u64 = 900;

/// The variables for a driver with four workers.
pub(super) const SATURATING: &str = "WORKERS=4";

struct Load {
    pooled: Vec<Application>,
    /// One client of the unpooled port. The longest time between its commits is the cluster's own outage.
    observer: Application,
}

impl Load {
    /// Fails if a pooled request has failed since the previous `change`. Returns the slowest one, relative to the outage.
    fn check(&mut self, change: &str) -> Result<f64> {
        sleep(Duration::from_secs(1));
        let outage = self.observer.end_period()?.outage;
        let mut slowest = 0.0_f64;
        let mut requests = 0;
        for application in &mut self.pooled {
            let Period { failures, acknowledged, slowest: own, .. } = application.end_period()?;
            ensure!(
                failures.is_empty(),
                "{change}: {} has {} failures: {}",
                application.name,
                failures.len(),
                failures[0]
            );
            slowest = slowest.max(own);
            requests += acknowledged;
        }
        println!(
            "  {change}: none of {requests} requests failed; the slowest took {slowest:.2} s, the outage {outage:.2} s"
        );
        Ok(slowest / outage)
    }
}

pub(super) fn every_change(cluster: &Cluster) -> Result<()> {
    ensure!(
        postgres::major()? < NEW_MAJOR,
        Skipped(format!("this needs a version before PostgreSQL {NEW_MAJOR}"))
    );
    let new_programs = Choice::Major(NEW_MAJOR).provide()?;
    application::install(cluster)?;
    let [first, ..] = start::<3>(cluster, Some(&postgres::upgradable_to(&new_programs)?))?;
    cluster.spare(SPARES[0])?;
    let spare = Shell::new(&cluster.lab().name, SPARES[0]);
    std::os::unix::fs::symlink(cluster.client().home().join("drivers"), spare.home().join("drivers"))?;
    let mut hosts = Vec::new();
    let mut pooled = Vec::new();
    for shell in [cluster.client(), spare] {
        let host = PoolerHost::start(cluster, shell, &first)?;
        println!("  PgBouncer {}", host.version);
        for driver in DRIVERS {
            pooled.push(Application::start_on(&host.shell, driver, &host.pooled, SATURATING)?);
        }
        hosts.push(host);
    }
    let observer = Application::start_on(&hosts[0].shell, Driver::NodePostgres, &hosts[0].unpooled, "")?;
    let mut load = Load { pooled, observer };
    load.check("the start")?;

    let mut ratios = Vec::new();
    for number in 1..=SWITCHOVERS {
        wait_synchronous(cluster)?;
        load.check("no change")?;
        switch_over(cluster)?;
        ratios.push(load.check(&format!("switchover {number}"))?);
    }
    ratios.sort_by(f64::total_cmp);
    println!(
        "  slowest request by outage: median {:.2}, largest {:.2}",
        ratios[SWITCHOVERS / 2],
        ratios[SWITCHOVERS - 1]
    );

    run(&wait_synchronous(cluster)?, &["restart", "--rolling", "--force"])?;
    load.check("the rolling restart")?;
    ensure!(
        !first.cli(&["rotate", "all", "--force"])?.success,
        "the rotation has not waited for the clients"
    );
    hosts.iter().try_for_each(|host| host.renew(&first))?;
    run(&first, &["rotate", "all", "--force", "--clients-ready"])?;
    hosts.iter().try_for_each(|host| host.renew(&first))?;
    load.check("the rotation")?;
    let to = NEW_MAJOR.to_string();
    let bin_dir = new_programs.to_string_lossy();
    run(&wait_synchronous(cluster)?, &["upgrade-postgres", "--to", &to, "--bin-dir", &bin_dir, "--force"])?;
    ensure!(hosts[1].sql("", "SHOW server_version_num")?.starts_with(&to));
    ensure!(
        hosts[1].sql("", r"\echo :SERVER_VERSION_NUM")?.starts_with(&to),
        "a new client is told the old version"
    );
    load.check("the major upgrade")?;

    let primary = cluster.wait_primary()?;
    for application in load.pooled {
        let report = application.report(&primary)?;
        ensure!(report.lost + report.failed == 0, "{}: {report}", application.name);
    }
    Ok(())
}

fn run(node: &Node, words: &[&str]) -> Result<()> {
    let program = node.program();
    let config = node.config_file();
    node.spawn(&[&[program.as_str()], words, &["-c", &config]].concat())?
        .wait(COMMAND_TIMEOUT)?
        .checked()
        .map(drop)
}
