//! Tests client routing with HAProxy, PgBouncer and keepalived.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::commands::{TIMEOUT, Tools};
use crate::network::{DEVICE, Host, NODES};
use crate::system::command::{ChildGuard, capture};
use crate::system::paths;

/// HAProxy's port for the primary. The next two constants are its port for standbys and PgBouncer's port.
const PRIMARY_PORT: u16 = 5000;
const STANDBY_PORT: u16 = 5001;
const POOL_PORT: u16 = 6432;

/// The virtual IP address that keepalived assigns to the primary's host.
const VIRTUAL_IP: &str = "192.0.2.100";

impl Tools<'_> {
    /// Checks that HAProxy routes to the primary and to standbys. After the loss of the primary's host, it
    /// must route to the new primary and close sessions to the old one.
    pub(crate) fn haproxy(&self) -> Result<String> {
        let _proxy = self.proxy()?;
        let first = self.query_until(PRIMARY_PORT, |(_, in_recovery)| !in_recovery)?;
        self.query_until(STANDBY_PORT, |(host, in_recovery)| *in_recovery && *host != first.0)?;
        let sleeper = self
            .psql(PRIMARY_PORT, "SELECT pg_sleep(50)")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let mut sleeper = ChildGuard(sleeper);
        std::thread::sleep(Duration::from_secs(1));
        ensure!(sleeper.0.try_wait()?.is_none(), "a session through HAProxy ended before the fault");
        self.lab.power(first.0, false)?;
        let lost = Instant::now();
        let next = self.query_until(PRIMARY_PORT, |(host, in_recovery)| !in_recovery && *host != first.0)?;
        let found = lost.elapsed().as_secs_f64();
        while sleeper.0.try_wait()?.is_none() {
            ensure!(
                lost.elapsed() < Duration::from_secs(20),
                "a session to the lost host is still open after 20 s"
            );
            std::thread::sleep(Duration::from_millis(50));
        }
        self.lab.power(first.0, true)?;
        Ok(format!("from {} to {} in {found:.1} s", first.0, next.0))
    }

    fn proxy(&self) -> Result<ChildGuard> {
        let settings = paths::lab_dir(&self.lab.name).join("haproxy.cfg");
        fs::write(&settings, haproxy_settings())?;
        let proxy = self.program("haproxy").arg("-db").arg("-f").arg(&settings).stderr(Stdio::null()).spawn();
        proxy.map(ChildGuard).context("run haproxy")
    }

    /// Checks that a session through PgBouncer and HAProxy survives a switchover. A query that is running
    /// when PostgreSQL stops is aborted; that is rare with one client, so the check is retried twice.
    pub(crate) fn pgbouncer(&self) -> Result<String> {
        let cut =
            |why: &anyhow::Error| why.to_string().contains("terminating connection due to administrator");
        let mut tries = 0..2;
        loop {
            match self.switch_behind_pool() {
                Err(why) if cut(&why) && tries.next().is_some() => self.wait_for_all().map(drop)?,
                result => return result,
            }
        }
    }

    fn switch_behind_pool(&self) -> Result<String> {
        let _proxy = self.proxy()?;
        let settings = paths::lab_dir(&self.lab.name).join("pgbouncer.ini");
        fs::write(&settings, pgbouncer_settings())?;
        let pool = self.program("pgbouncer").args(["-q", "-u", "postgres"]).arg(&settings).spawn();
        let _pool = ChildGuard(pool.context("run pgbouncer")?);
        self.query_until(POOL_PORT, |(_, in_recovery)| !in_recovery)?;
        let mut session = self.program("sh");
        session.args(["-c", &format!("exec psql -X -A -t '{}' 2>&1", conninfo(POOL_PORT))]);
        let session = session.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("run psql")?;
        let mut session = ChildGuard(session);
        let mut stdin = session.0.stdin.take().context("psql has no stdin")?;
        let mut responses = BufReader::new(session.0.stdout.take().context("psql has no stdout")?).lines();
        let mut query = || {
            let started = Instant::now();
            writeln!(stdin, "SELECT host(inet_server_addr());")?;
            let response = responses.next().context("the session ended")??;
            let host = NODES.into_iter().find(|host| host.address() == response).context(response)?;
            anyhow::Ok((host, started.elapsed()))
        };
        let (first, _) = query()?;
        let switch =
            self.ctl("switchover lab --force").stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let mut switch = ChildGuard(switch);
        let (started, mut longest) = (Instant::now(), Duration::ZERO);
        let next = loop {
            let (host, took) = query()?;
            longest = longest.max(took);
            if host != first {
                break host;
            }
            ensure!(started.elapsed() < TIMEOUT, "queries still reach {first}");
            std::thread::sleep(Duration::from_millis(20));
        };
        ensure!(switch.0.wait()?.success(), "the switchover failed");
        Ok(format!("from {first} to {next}; the slowest query took {:.1} s", longest.as_secs_f64()))
    }

    /// Checks that keepalived moves a virtual IP address with the primary, using only the `/primary` health
    /// check.
    pub(crate) fn keepalived(&self) -> Result<String> {
        let directory = paths::lab_dir(&self.lab.name);
        let mut all = Vec::new();
        for host in NODES {
            let [settings, parent, child] =
                ["conf", "pid", "child"].map(|kind| directory.join(format!("keepalived-{host}.{kind}")));
            fs::write(&settings, keepalived_settings(host))?;
            let mut keepalived = self.program_in(&self.lab.namespace(host)?, "keepalived");
            keepalived.args(["--dont-fork", "--log-console", "--vrrp", "--use-file"]).arg(settings);
            keepalived.arg("--pid").arg(parent).arg("--vrrp_pid").arg(child);
            let keepalived = keepalived.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
            all.push(ChildGuard(keepalived.context("run keepalived")?));
        }
        let first = self.wait_for_virtual_ip()?;
        capture(self.ctl("switchover lab --force"))?;
        let next = self.wait_for_virtual_ip()?;
        ensure!(first != next, "the switchover did not change the primary");
        Ok(format!("{VIRTUAL_IP} moved from {first} to {next}"))
    }

    /// Waits until only the primary's host has the virtual IP address, and returns that host.
    fn wait_for_virtual_ip(&self) -> Result<String> {
        let started = Instant::now();
        loop {
            let members = self.wait_for_all()?;
            let leader = members.into_iter().find(|member| member.role == "Leader").context("a leader")?;
            let mut owners = Vec::new();
            for host in NODES {
                let mut ip = self.program_in(&self.lab.namespace(host)?, "ip");
                ip.args(["-o", "-4", "address"]);
                if capture(ip)?.contains(&format!(" {VIRTUAL_IP}/")) {
                    owners.push(host.to_string());
                }
            }
            if owners == [leader.member.as_str()] {
                return Ok(leader.member);
            }
            ensure!(
                started.elapsed() < TIMEOUT,
                "{VIRTUAL_IP} is on {owners:?}, but the leader is {}",
                leader.member
            );
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Queries through `port` until `accept` accepts the responding host and its recovery state.
    fn query_until(&self, port: u16, accept: impl Fn(&(Host, bool)) -> bool) -> Result<(Host, bool)> {
        let (started, mut last) = (Instant::now(), String::new());
        while started.elapsed() < TIMEOUT {
            let query = "SELECT host(inet_server_addr()), pg_is_in_recovery()";
            if let Ok(response) = capture(self.psql(port, query)) {
                let fields = response.trim().split_once('|');
                let host = |address: &str| NODES.into_iter().find(|host| host.address() == address);
                if let Some(found) =
                    fields.and_then(|(address, recovers)| Some((host(address)?, recovers == "t")))
                    && accept(&found)
                {
                    return Ok(found);
                }
                last = response;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        bail!("port {port} did not route to the expected server; last response: {last:?}")
    }

    fn psql(&self, port: u16, query: &str) -> Command {
        let mut command = self.program("psql");
        command.args(["-X", "-A", "-t", "-c", query]);
        command.arg(conninfo(port));
        command
    }
}

fn conninfo(port: u16) -> String {
    format!("host=127.0.0.1 port={port} user=postgres dbname=postgres connect_timeout=2")
}

/// The HAProxy configuration, using the same health checks as for Patroni.
fn haproxy_settings() -> String {
    let servers: String = NODES
        .iter()
        .map(|host| format!("    server {host} {}:5432 check port 8008\n", host.address()))
        .collect();
    let ports = BTreeMap::from([(PRIMARY_PORT, "primary"), (STANDBY_PORT, "replica")]);
    let listen = ports.into_iter().map(|(port, check)| {
        format!(
            "listen {check}\n    bind 127.0.0.1:{port}\n    option httpchk OPTIONS /{check}\n    http-check expect status 200\n    \
             default-server inter 500ms fall 2 rise 1 on-marked-down shutdown-sessions\n{servers}"
        )
    });
    let times = "defaults\n    mode tcp\n    retries 2\n    timeout connect 2s\n    timeout check 2s\n    timeout client 30m\n    \
                 timeout server 30m\n";
    format!("global\n    maxconn 100\n{times}{}", listen.collect::<String>())
}

fn pgbouncer_settings() -> String {
    format!(
        "[databases]\npostgres = host=127.0.0.1 port={PRIMARY_PORT} user=postgres\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
         listen_port = {POOL_PORT}\nunix_socket_dir =\nauth_type = any\npool_mode = transaction\nserver_login_retry = 1\n"
    )
}

/// The keepalived configuration from `docs/operations/routing.md`. The lab has no multicast, so peers are
/// listed explicitly.
fn keepalived_settings(host: Host) -> String {
    let own = host.address();
    let others = NODES.into_iter().filter(|other| *other != host).map(|other| other.address());
    format!(
        "global_defs {{\n    script_user root\n    enable_script_security\n}}\n\
         vrrp_script leads {{\n    script \"/usr/bin/curl -fs -o /dev/null http://{own}:8008/primary\"\n    interval 1\n    \
         timeout 3\n    rise 1\n    fall 2\n}}\n\
         vrrp_instance primary {{\n    state BACKUP\n    interface {DEVICE}\n    virtual_router_id 51\n    priority 100\n    \
         advert_int 1\n    unicast_src_ip {own}\n    unicast_peer {{\n        {}\n    }}\n    \
         virtual_ipaddress {{\n        {VIRTUAL_IP}/32\n    }}\n    track_script {{\n        leads\n    }}\n}}\n",
        others.collect::<Vec<_>>().join("\n        ")
    )
}
