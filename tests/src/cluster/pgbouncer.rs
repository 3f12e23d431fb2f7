//! A real PgBouncer on a lab host, configured as in `docs/operations/pgbouncer.md`.

use crate::cluster::pgbench::Pgbench;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::cluster::TIMEOUT;
use crate::lab::shell::{Job, Shell, wait_until};
use crate::network::{Host, NODES};
use crate::system::paths;

/// The password of the admin user `primacy`.
pub(crate) const PASSWORD: &str = "lab 'pool' $ecret";

/// A name that needs quoting in every command.
const CONFIG_DIR: &str = "member's files";

/// One PgBouncer process.
#[derive(Debug)]
pub(crate) struct Pooler {
    shell: Shell,
    host: Host,
    port: u16,
    job: Option<Job>,
}

/// Writes a file for each member, with these entries and a marker. `{server}` stands for the member's address.
pub(crate) fn write_member_files(shell: &Shell, base: &str, entries: &str, marker: &str) -> Result<()> {
    fs::create_dir_all(shell.home().join(CONFIG_DIR))?;
    for member in NODES {
        let entries = entries.replace("{server}", &format!("host={} port=5432", member.address()));
        let text = format!("%include {base}\n[databases]\n{entries}\n{marker} = dbname={member} port=1\n");
        fs::write(shell.home().join(CONFIG_DIR).join(format!("{member}.ini")), text)?;
    }
    Ok(())
}

/// The configuration of the agents for PgBouncer instances with member files.
pub(crate) fn section(poolers: &[&Pooler]) -> Value {
    let hosts: Vec<_> =
        poolers.iter().map(|pooler| format!("{}:{}", pooler.host.address(), pooler.port)).collect();
    // The lab's hosts share one file system, so the path leads to the home directory of whichever PgBouncer opens it.
    let config_dir = format!("/proc/self/cwd/{CONFIG_DIR}");
    json!({ "primacy": { "pgbouncer": {
        "hosts": hosts, "username": "primacy", "password": PASSWORD, "config_dir": config_dir,
    } } })
}

impl Pooler {
    /// Starts a PgBouncer whose member files define the database `postgres`. `more` is added to its main file.
    pub(crate) fn start(shell: &Shell, host: Host, more: &str) -> Result<Pooler> {
        let mut pooler = Pooler { shell: shell.clone(), host, port: 6432, job: None };
        let main = format!(
            "[pgbouncer]\nlisten_addr = {}\nlisten_port = {}\nunix_socket_dir =\nauth_type = scram-sha-256\n\
             auth_file = users.txt\nadmin_users = primacy\npool_mode = transaction\nserver_login_retry = 0.1\n\
             logfile = pgbouncer.log\nlog_connections = 0\nlog_disconnections = 0\n{more}\n",
            host.address(),
            pooler.port
        );
        fs::write(shell.home().join("pgbouncer.ini"), main)?;
        fs::write(
            shell.home().join("users.txt"),
            format!("\"primacy\" \"{PASSWORD}\"\n\"postgres\" \"{PASSWORD}\"\n"),
        )?;
        write_member_files(shell, "pgbouncer.ini", "postgres = {server}", "primacy_pause")?;
        pooler.restart()?;
        Ok(pooler)
    }

    /// Kills the process.
    pub(crate) fn kill(&mut self) {
        self.job = None;
    }

    /// Replaces the process with one that has loaded only the main file.
    pub(crate) fn restart(&mut self) -> Result<()> {
        self.kill();
        let program = paths::program("pgbouncer").context("pgbouncer is not installed")?;
        self.job = Some(self.shell.spawn(&[&program.display().to_string(), "pgbouncer.ini"])?);
        wait_until("PgBouncer starts", TIMEOUT, || self.admin("SHOW VERSION").map(|_| true))
    }

    /// The file that points PgBouncer at a member.
    pub(crate) fn member_file(&self, member: &str) -> PathBuf {
        self.shell.home().join(CONFIG_DIR).join(format!("{member}.ini"))
    }

    /// The connection string of a client.
    pub(crate) fn conninfo(&self, database: &str) -> String {
        let user = if database == "pgbouncer" { "primacy" } else { "postgres" };
        let (host, port, password) = (self.host.address(), self.port, PASSWORD.replace('\'', "\\'"));
        format!("host={host} port={port} dbname='{database}' user={user} password='{password}'")
    }

    /// Runs a command of the admin console.
    pub(crate) fn admin(&self, command: &str) -> Result<String> {
        self.shell.sql_in(&self.conninfo("pgbouncer"), &[command])
    }

    /// Runs statements as a client, in the background.
    pub(crate) fn spawn_sql(&self, statements: &[&str]) -> Result<Job> {
        self.shell.spawn_sql(&self.conninfo("postgres"), statements)
    }

    /// Whether this entry of `[databases]` is paused.
    pub(crate) fn is_paused(&self, name: &str) -> Result<bool> {
        let rows = self.admin("SHOW DATABASES")?;
        let row = rows.lines().find(|row| row.starts_with(&format!("{name}|"))).context("no such entry")?;
        Ok(row.rsplit('|').nth(1) == Some("1"))
    }

    /// Waits until the marker of a pause of all databases is set or cleared.
    pub(crate) fn wait_marked(&self, expected: bool) -> Result<()> {
        let description = if expected { "PgBouncer is paused" } else { "PgBouncer is resumed" };
        wait_until(description, TIMEOUT, || Ok(self.is_paused("primacy_pause")? == expected))
    }

    /// Waits until clients reach a writable server on this host.
    pub(crate) fn wait_serves(&self, primary: Host) -> Result<()> {
        wait_until(&format!("PgBouncer serves {primary}"), TIMEOUT, || {
            let query = "SELECT host(inet_server_addr()), pg_is_in_recovery()";
            Ok(self.spawn_sql(&[query])?.wait(10)?.checked()? == format!("{}|f", primary.address()))
        })
    }

    /// Starts pgbench's default script.
    pub(crate) fn pgbench(&self, options: &str) -> Result<Pgbench> {
        Pgbench::start(&self.shell, &self.conninfo("postgres"), options)
    }
}
