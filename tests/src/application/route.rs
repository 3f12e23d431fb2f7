//! The ways from the client host to the primary, and their connection strings.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::client::REST_PORT;
use crate::cluster::{Cluster, Node, TIMEOUT};
use crate::lab::program::Program;
use crate::lab::shell::retry;
use crate::network::{CLIENT, NODES};
use crate::system::command::capture;
use crate::system::packages::{self, Requirement};
use crate::system::paths;

/// The port of either proxy.
const PORT: u16 = 5000;

/// The settings in `net.ipv4` that the manual gives for pgJDBC, which cannot set them for its own sockets.
const JDBC_SYSCTLS: [(&str, u32); 4] =
    [("tcp_retries2", 3), ("tcp_keepalive_time", 1), ("tcp_keepalive_intvl", 1), ("tcp_keepalive_probes", 2)];

/// Connection strings without user and database. Dropping the route stops its proxy.
#[derive(Debug, Deserialize)]
pub struct Route {
    /// libpq's keywords and values.
    pub libpq: String,
    pub(super) uri: String,
    pub(super) jdbc: String,
    /// What has been added for pgJDBC, as the end of its name.
    #[serde(skip)]
    pub(super) jdbc_note: String,
    #[serde(skip)]
    proxy: Option<Program>,
    /// The file that `primacy setup-proxy` has written.
    #[serde(skip)]
    file: Option<String>,
}

impl Route {
    /// The strings that `primacy dsn` prints on a member of a cluster made by `init`.
    pub fn direct(cluster: &Cluster, member: &Node) -> Result<Route> {
        fs::copy(member.home().join("tls/ca.crt"), cluster.client().home().join("ca.crt"))?;
        let [libpq, uri, jdbc] = ["libpq", "uri", "jdbc"].map(|form| dsn(member, form));
        Ok(Route { libpq: libpq?, uri: uri?, jdbc: jdbc?, jdbc_note: String::new(), proxy: None, file: None })
    }

    /// Limits the time for which pgJDBC waits for a result.
    #[must_use]
    pub(crate) fn with_socket_timeout(self) -> Route {
        Route { jdbc: self.jdbc + "&socketTimeout=10", jdbc_note: ", with `socketTimeout`".into(), ..self }
    }

    /// Removes libpq's TCP options, which pgx would send to the server as parameters.
    #[must_use]
    pub(crate) fn without_tcp_options(self) -> Route {
        let is_kept = |option: &&str| !option.starts_with("keepalives") && !option.starts_with("tcp_");
        let options: Vec<&str> = self.libpq.split(' ').filter(is_kept).collect();
        Route { libpq: options.join(" "), ..self }
    }

    /// Shortens the TCP timeouts of the whole client host for pgJDBC.
    pub(crate) fn with_sysctls(self, cluster: &Cluster) -> Result<Route> {
        let script = JDBC_SYSCTLS.map(|(name, value)| format!("echo {value} > /proc/sys/net/ipv4/{name}"));
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", cluster.lab().namespace(CLIENT)?.display()));
        command.args(["sh", "-ec", &script.join(";")]);
        capture(command)?;
        Ok(Route { jdbc_note: ", with sysctls".into(), ..self })
    }

    /// Runs the `primacy setup-proxy` command that a member prints, and starts the proxy in place of systemd.
    pub fn proxy(cluster: &Cluster, member: &Node) -> Result<Route> {
        let (client, program) = (cluster.client(), cluster.lab().agent().display().to_string());
        let printed = dsn(member, "proxy")?;
        let arguments = printed.strip_prefix("sudo primacy ").with_context(|| printed.clone())?;
        let file = client.sh("mktemp -d \"$PWD/proxy-XXXX\"")? + "/proxy.yml";
        client.sh(&format!("{program} {arguments} --config {file} --no-start -o json > {file}.json"))?;
        let route = serde_json::from_str(&fs::read_to_string(format!("{file}.json"))?)?;
        let proxy = Program::spawn(&client, &["setsid", &program, "proxy", &file])?;
        proxy.wait_listening(PORT)?;
        Ok(Route { proxy: Some(proxy), file: Some(file), ..route })
    }

    /// Runs the `primacy setup-proxy --update-ca` command that `primacy rotate` has `printed`.
    pub(crate) fn update_ca(&self, cluster: &Cluster, printed: &str) -> Result<()> {
        let line = printed.lines().rev().find_map(|line| line.split_once("sudo primacy setup-proxy"));
        let (arguments, file) = (line.with_context(|| printed.to_owned())?.1, self.file.as_ref());
        let (program, file) = (cluster.lab().agent(), file.context("the route has no proxy of Primacy")?);
        cluster
            .client()
            .sh(&format!("{} setup-proxy {arguments} --config {file}", program.display()))
            .map(drop)
    }

    /// Starts HAProxy with the checks and timeouts of the `haproxy.cfg` in Patroni's repository.
    pub fn haproxy(cluster: &Cluster) -> Result<Route> {
        packages::install_for(&[Requirement { package: "haproxy", program: "haproxy" }])?;
        let servers =
            NODES.map(|host| format!("server {host} {}:5432 check port {REST_PORT}\n", host.address()));
        let file = format!(
            "global\nmaxconn 100\nlisten primary\nbind 127.0.0.1:{PORT}\nmode tcp\nretries 2\n\
             timeout connect 4s\ntimeout check 5s\ntimeout client 30m\ntimeout server 30m\n\
             option httpchk\nhttp-check expect status 200\n\
             default-server inter 3s fall 3 rise 2 on-marked-down shutdown-sessions\n{}",
            servers.concat()
        );
        let client = cluster.client();
        fs::write(client.home().join("haproxy.cfg"), file)?;
        let program = paths::program("haproxy").context("haproxy is not installed")?;
        let proxy =
            Program::spawn(&client, &["setsid", &program.to_string_lossy(), "-db", "-f", "haproxy.cfg"])?;
        let uri = format!("postgresql://127.0.0.1:{PORT}/?sslmode=disable");
        // HAProxy uses every server in turn until its first check.
        retry("HAProxy leads only to the primary", TIMEOUT, || {
            NODES.iter().try_for_each(|_| client.sql_in(&uri, &["SELECT txid_current()"]).map(drop))
        })?;
        let libpq = format!("host=127.0.0.1 port={PORT} sslmode=disable");
        Ok(Route {
            libpq,
            jdbc: format!("jdbc:{uri}"),
            uri,
            jdbc_note: String::new(),
            proxy: Some(proxy),
            file: None,
        })
    }

    /// The same strings for another port of the host.
    pub(crate) fn with_port(&self, from: u16, to: u16) -> Route {
        let moved = |text: &str| text.replace(&from.to_string(), &to.to_string());
        let jdbc_note = self.jdbc_note.clone();
        Route {
            libpq: moved(&self.libpq),
            uri: moved(&self.uri),
            jdbc: moved(&self.jdbc),
            jdbc_note,
            proxy: None,
            file: None,
        }
    }

    /// Whether the strings list the members themselves.
    pub fn is_direct(&self) -> bool {
        self.proxy.is_none()
    }
}

/// Runs `primacy dsn --for FORM`, and separates the result from any notes on standard error.
fn dsn(member: &Node, form: &str) -> Result<String> {
    let text = member.cli(&["dsn", "--for", form])?.checked()?;
    let starts = ["host=", "postgresql:", "jdbc:", "sudo "];
    let line = text.lines().find(|line| starts.iter().any(|start| line.starts_with(start)));
    line.map(str::to_owned).with_context(|| format!("`primacy dsn --for {form}` printed: {text}"))
}
