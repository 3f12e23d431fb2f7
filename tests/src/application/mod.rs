//! Applications with real drivers and pools on the client host, configured as `docs/operations/connecting.md` says.
//!
//! The pool programs in `tests/drivers` take a connection string and a query. They fill a pool of ten connections, and then
//! repeat the query with pauses of 10 ms. Each attempt prints `commit TIME DURATION RESULT`, in nanoseconds, or `failed: ERROR`.
//! With the variable `WORKERS`, that many workers repeat it without pauses. `UNPREPARED` turns prepared statements off.
//! With `CANCEL_MS`, psycopg, pgJDBC and pgx send a cancel request if an attempt outlasts a random time of up to that many milliseconds.

mod pooler;
mod route;

use std::collections::HashSet;
use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};

pub(crate) use self::pooler::PoolerHost;
pub use self::route::Route;
use crate::cluster::{Cluster, Node, TIMEOUT};
use crate::lab::shell::{Job, Shell, wait_until};
use crate::network::Host;
use crate::system::command::capture;
use crate::system::drivers::{self, CLASS_PATH, PYTHON};
use crate::system::packages::{self, Requirement};
use crate::system::paths;

/// The Java command for the programs in `tests/drivers`. Its optimizing compiler would compete with the cluster for CPU time.
pub(crate) const JAVA: &str = "java -XX:TieredStopAtLevel=1 -XX:-UsePerfData";

/// The applications' login, as arguments of `env`.
pub const LOGIN: &str = "--unset=PGCONNECT_TIMEOUT PGDATABASE=postgres PGUSER=app PGPASSWORD=app";

/// A driver with its usual pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Driver {
    /// psycopg with `psycopg_pool`.
    Psycopg,
    /// pgJDBC with HikariCP.
    Jdbc,
    /// node-postgres with `pg.Pool`.
    NodePostgres,
    /// pgx with `pgxpool`. It rejects libpq's TCP options, and so runs only on routes without them.
    #[value(skip)]
    Pgx,
}

/// Installs all drivers, and puts them and their programs into `drivers` on the client host.
pub fn install(cluster: &Cluster) -> Result<()> {
    let (directory, _lock) = drivers::install()?;
    let mut copy = Command::new("cp");
    copy.arg("-r").arg(directory).arg(cluster.client().home());
    capture(copy).map(drop)
}

/// Like [`install`] for psycopg alone, which then comes from Debian.
pub(crate) fn install_psycopg(cluster: &Cluster) -> Result<()> {
    packages::install_for(&[
        Requirement {
            package: "python3-psycopg",
            program: "/usr/lib/python3/dist-packages/psycopg/py.typed",
        },
        Requirement {
            package: "python3-psycopg-pool",
            program: "/usr/lib/python3/dist-packages/psycopg_pool/pool.py",
        },
    ])?;
    let directory = cluster.client().home().join("drivers");
    paths::create_dirs(&directory)?;
    Ok(fs::write(directory.join("pool.py"), include_str!("../../drivers/pool.py"))?)
}

/// Creates the applications' role and table, unless they exist.
pub(crate) fn create_schema(primary: &Node) -> Result<()> {
    if primary.sql("SELECT to_regrole('app')")?.is_empty() {
        primary.sql(
            "CREATE ROLE app LOGIN PASSWORD 'app'; CREATE TABLE application (id uuid); GRANT ALL ON application TO app",
        )?;
    }
    Ok(())
}

/// A running pool program. Dropping it stops it.
#[derive(Debug)]
pub struct Application {
    /// The driver and the route, for tables and messages.
    pub name: String,
    job: Job,
    /// The time of the row at which the search for the outage begins.
    measured_from: f64,
    /// The length of the output that an earlier [`Period`] has covered.
    read: usize,
}

/// What an application has seen since the previous period.
#[derive(Clone, Debug, Default)]
pub(crate) struct Period {
    /// The longest time between two acknowledged rows, in seconds.
    pub outage: f64,
    /// The duration of the slowest request that has succeeded, in seconds.
    pub slowest: f64,
    pub acknowledged: usize,
    /// The message of each failed request.
    pub failures: Vec<String>,
}

/// What an application has seen.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Report {
    /// The longest time between two acknowledged rows, in seconds.
    pub outage: f64,
    /// The number of acknowledged rows.
    pub acknowledged: usize,
    /// The number of these that the primary lacks.
    pub lost: usize,
    /// The number of attempts that ended with an error.
    pub failed: usize,
}

impl Application {
    /// Starts each driver on each route that it supports, and waits for their first rows. An insert takes `query_seconds`.
    pub(crate) fn start_all(
        cluster: &Cluster,
        drivers: &[Driver],
        routes: &[Route],
        query_seconds: f64,
    ) -> Result<Vec<Application>> {
        let pairs = routes.iter().flat_map(|route| drivers.iter().map(move |driver| (*driver, route)));
        let mut applications = Vec::new();
        for (driver, route) in
            pairs.filter(|(driver, route)| *driver != Driver::NodePostgres || !route.is_direct())
        {
            applications.push(Application::spawn(&cluster.client(), driver, route, query_seconds, "")?);
        }
        applications.iter().try_for_each(|it| it.wait_latest("a first row", |_| true))?;
        applications.iter_mut().for_each(Application::start_measuring);
        Ok(applications)
    }

    /// Starts a driver on the host of `shell` with further `variables`, and waits for its first row.
    pub(crate) fn start_on(
        shell: &Shell,
        driver: Driver,
        route: &Route,
        variables: &str,
    ) -> Result<Application> {
        let application = Application::spawn(shell, driver, route, 0.0, variables)?;
        application.wait_latest("a first row", |_| true)?;
        Ok(application)
    }

    /// Starts a driver that cancels its requests at random moments, which include their commits.
    pub(crate) fn start_cancelling(
        cluster: &Cluster,
        driver: Driver,
        route: &Route,
        query_seconds: f64,
    ) -> Result<Application> {
        let variable = format!("CANCEL_MS={:.0}", 2_000.0 * query_seconds + 20.0);
        let mut application = Application::spawn(&cluster.client(), driver, route, query_seconds, &variable)?;
        application.name += ", with cancel requests";
        application.wait_latest("a first row", |_| true)?;
        Ok(application)
    }

    fn spawn(
        shell: &Shell,
        driver: Driver,
        route: &Route,
        query_seconds: f64,
        variables: &str,
    ) -> Result<Application> {
        let (title, program, string) = match driver {
            Driver::Psycopg => {
                ("psycopg", format!("PYTHONPATH=drivers/python {PYTHON} drivers/pool.py"), &route.libpq)
            }
            Driver::Jdbc => ("pgJDBC", format!("{JAVA} -cp {CLASS_PATH}:drivers Pool"), &route.jdbc),
            Driver::NodePostgres => ("node-postgres", "node drivers/pool.mjs".to_owned(), &route.uri),
            Driver::Pgx => ("pgx", "drivers/pool-pgx".to_owned(), &route.libpq),
        };
        let query = format!(
            "INSERT INTO application SELECT gen_random_uuid() FROM pg_sleep({query_seconds}) \
             RETURNING id || ' ' || host(inet_server_addr()) || ' .'"
        );
        // Like a PostgreSQL backend, a program in its own session gets its own share of the CPU.
        let (command, string) =
            (format!("setsid env {LOGIN} {variables} {program}"), string.replace("/?", "/postgres?"));
        let words: Vec<&str> = command.split_whitespace().chain([string.as_str(), &query]).collect();
        let way = if route.is_direct() { "directly" } else { "through the proxy" };
        let note = if driver == Driver::Jdbc { &route.jdbc_note } else { "" };
        Ok(Application {
            name: format!("{title} {way}{note}"),
            job: shell.spawn(&words)?,
            read: 0,
            measured_from: 0.0,
        })
    }

    /// Excludes earlier pauses, such as those while other programs started, from the outage.
    pub(crate) fn start_measuring(&mut self) {
        self.measured_from = self.latest_seconds();
    }

    fn latest_seconds(&self) -> f64 {
        self.job.text().lines().rev().find_map(Commit::parse).map_or(0.0, |commit| commit.seconds)
    }

    /// Waits for one more row, so that no outage is still in progress, and ends the present period.
    pub(crate) fn end_period(&mut self) -> Result<Period> {
        let latest = self.latest_seconds();
        self.wait_latest("another row", |commit| commit.seconds > latest)?;
        let output = self.job.text();
        let end = output.rfind('\n').unwrap_or(self.read);
        let lines = output[self.read..end].lines();
        self.read = end;
        let commits: Vec<Commit> = lines.clone().filter_map(Commit::parse).collect();
        Ok(Period {
            outage: commits.windows(2).map(|pair| pair[1].seconds - pair[0].seconds).fold(0.0, f64::max),
            slowest: commits.iter().map(|commit| commit.duration).fold(0.0, f64::max),
            acknowledged: commits.len(),
            failures: lines.filter(|line| line.starts_with("failed:")).map(str::to_owned).collect(),
        })
    }

    /// Waits until another host than `old` acknowledges the rows.
    pub(crate) fn wait_moved_from(&self, old: Host) -> Result<()> {
        self.wait_latest("a row on the new primary", |commit| commit.server != old.address())
    }

    fn wait_latest(&self, description: &str, condition: impl Fn(Commit) -> bool) -> Result<()> {
        let holds = || Ok(self.job.text().lines().rev().find_map(Commit::parse).is_some_and(&condition));
        wait_until(description, TIMEOUT, holds).with_context(|| format!("{}: {}", self.name, self.messages()))
    }

    /// The latest lines of output other than commits.
    pub fn messages(&self) -> String {
        let text = self.job.text();
        let lines: Vec<&str> = text.lines().filter(|line| Commit::parse(line).is_none()).collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }

    /// Waits for one more row, so that no outage is still in progress, and compares all rows with those of `primary`.
    pub fn report(&self, primary: &Node) -> Result<Report> {
        let latest = self.latest_seconds();
        self.wait_latest("another row", |commit| commit.seconds > latest)?;
        let output = self.job.text();
        ensure!(primary.sql("SELECT pg_is_in_recovery()")? == "f", "{primary:?} is no longer the primary");
        Ok(Report::of(
            &output,
            self.measured_from,
            &primary.sql("SELECT id FROM application")?.lines().collect(),
        ))
    }
}

impl Report {
    fn of(output: &str, measured_from: f64, stored: &HashSet<&str>) -> Report {
        let commits: Vec<Commit> = output.lines().filter_map(Commit::parse).collect();
        let pairs = commits.windows(2).filter(|pair| pair[0].seconds >= measured_from);
        Report {
            outage: pairs.map(|pair| pair[1].seconds - pair[0].seconds).fold(0.0, f64::max),
            acknowledged: commits.len(),
            lost: commits.iter().filter(|commit| !stored.contains(commit.id)).count(),
            failed: output.lines().filter(|line| line.starts_with("failed:")).count(),
        }
    }
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Report { outage, acknowledged, lost, failed } = self;
        write!(f, "outage {outage:.2} s, {lost} of {acknowledged} rows lost, failed attempts: {failed}")
    }
}

struct Commit<'a> {
    /// The time of the acknowledgement on the program's monotonic clock.
    seconds: f64,
    /// The duration of the request, in seconds.
    duration: f64,
    id: &'a str,
    server: &'a str,
}

impl Commit<'_> {
    /// The full stop shows that the program has finished writing the line.
    fn parse(line: &str) -> Option<Commit<'_>> {
        let ["commit", time, duration, id, server, "."] = line.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let seconds = |nanoseconds: &str| Some(nanoseconds.parse::<f64>().ok()? / 1e9);
        Some(Commit { seconds: seconds(time)?, duration: seconds(duration)?, id, server })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_has_the_longest_gap_and_the_missing_rows() {
        let output = "commit 1000000000 1 a h1 .\ncommit 1500000000 1 b h1 .\nfailed: closed\na warning\n\
                      commit 4000000000 1 c h2 .\ncommit 9000000000 1 d h";
        let report = Report::of(output, 0.0, &HashSet::from(["a", "c", "unacknowledged"]));
        assert_eq!(report, Report { outage: 2.5, acknowledged: 3, lost: 1, failed: 1 });
    }
}
