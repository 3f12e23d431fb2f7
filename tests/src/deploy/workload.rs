//! Clients that connect to the primary from outside the hosts, with a password, as an application does.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};

use super::cluster::MAIN;
use super::hosts::{Hosts, TIMEOUT};
use crate::lab::shell::wait_until;
use crate::system::command::capture;
use crate::system::postgres;

pub(super) const PASSWORD: &str = "lab-application";

/// Creates the application's role and database, unless they exist.
pub(super) fn prepare(hosts: &Hosts) -> Result<()> {
    let sql = |statement: &str| MAIN.sql(&hosts.all[0], statement);
    if sql("SELECT count(*) FROM pg_database WHERE datname = $$app$$")? == "0" {
        sql(&format!("CREATE ROLE app LOGIN PASSWORD $${PASSWORD}$$"))?;
        sql("CREATE DATABASE app OWNER app")?;
        query(hosts, "CREATE TABLE acknowledged (token text)")?;
    }
    Ok(())
}

/// A PostgreSQL client program that finds the primary.
pub(super) fn client(hosts: &Hosts, program: &str) -> Result<Command> {
    let mut command = hosts.client(postgres::bin_dir()?.join(program));
    command.env("PGHOST", hosts.all.each_ref().map(|host| host.address.as_str()).join(","));
    command.envs([("PGUSER", "app"), ("PGDATABASE", "app"), ("PGPASSWORD", PASSWORD), ("PGPORT", "5432")]);
    command.envs([("PGTARGETSESSIONATTRS", "read-write"), ("PGCONNECT_TIMEOUT", "2")]);
    Ok(command)
}

pub(super) fn query(hosts: &Hosts, statement: &str) -> Result<String> {
    let mut psql = client(hosts, "psql")?;
    // The keepalives end a statement whose server has lost power.
    let options = "keepalives_idle=2 keepalives_interval=1 tcp_user_timeout=5000";
    psql.args(["-XAtqw", "--dbname", options, "--command", statement]);
    Ok(capture(psql)?.trim().to_owned())
}

/// Runs `fault` while a client inserts rows. Then checks that writes resume, and that every acknowledged row exists.
/// Returns the number of those rows.
pub(super) fn keeps_rows_through(hosts: &Hosts, fault: impl FnOnce() -> Result<()>) -> Result<usize> {
    prepare(hosts)?;
    let (stop, acknowledged) = (AtomicBool::new(false), Mutex::new(BTreeSet::new()));
    let count = || acknowledged.lock().expect("the writer does not panic").len();
    let wait_for_writes = || {
        let goal = count() + 10;
        wait_until("the cluster accepts writes", TIMEOUT, || Ok(count() >= goal))
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let insert = "INSERT INTO acknowledged (token) VALUES (gen_random_uuid()) RETURNING token";
                // Output beside the token is a warning that the commit was not replicated.
                if let Some(token) = query(hosts, insert).ok().filter(|text| text.lines().count() == 1) {
                    acknowledged.lock().expect("the reader does not panic").insert(token);
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        });
        let result = wait_for_writes().and_then(|()| fault()).and_then(|()| wait_for_writes());
        stop.store(true, Ordering::Relaxed);
        result
    })?;
    let stored = query(hosts, "SELECT token FROM acknowledged")?.lines().map(str::to_owned).collect();
    let acknowledged = acknowledged.into_inner()?;
    let lost = acknowledged.difference(&stored).count();
    ensure!(lost == 0, "{lost} of {} acknowledged rows are lost", acknowledged.len());
    Ok(acknowledged.len())
}
