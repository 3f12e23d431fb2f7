//! A cluster from `init` and `join`, its repositories, and the commands that the cases share.

use crate::cluster::pgbench;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cases::harness::{Cluster, Job, Node, Output, Shell, TIMEOUT, wait_until};
use crate::cluster::deployment;
use crate::cluster::ledger::Ledger;
use crate::network::CLIENT;
use crate::s3;
use crate::system::postgres;

/// The secrets, which no output may contain.
pub(crate) const ENCRYPTION_KEY: &str = "key with #, = and 'quotes' 7f3a";
pub(crate) const S3_SECRET: &str = s3::SECRET;

/// A script that waits until pgBackRest copies files on this host, and stops it there.
pub(crate) const FREEZE_BACKUP: &str =
    "until pkill -STOP -f '^[^ ]*pgbackrest .*backup:local'; do sleep 0.01; done";

/// Gives all hosts a pgBackRest that supports PostgreSQL `major`. Debian 12's supports up to 15.
pub(crate) fn provide_pgbackrest(cluster: &Cluster, major: u32) -> Result<()> {
    let client = cluster.client();
    if major > 15 && client.run(&["pgbackrest", "version"])? == "pgBackRest 2.45" {
        client.add_program(&postgres::newest_pgbackrest()?)?;
    }
    Ok(())
}

/// Starts `N` members without backups. The first one leads.
pub(crate) fn start<const N: usize>(cluster: &Cluster) -> Result<(Ledger, [Node; N])> {
    let nodes = cluster.nodes::<N>();
    deployment::init(&nodes[0], &[])?.checked()?;
    nodes[0].start()?;
    nodes[0].wait_ok("/primary")?;
    let ledger = Ledger::create(cluster.client(), &nodes[0])?;
    nodes[1..].iter().try_for_each(|node| add(node, &nodes[0]))?;
    deployment::wait_voters(&nodes[0], if N == 2 { 1 } else { N })?;
    cluster.wait_healthy()?;
    Ok((ledger, nodes))
}

/// Joins `node`, and waits until it streams.
pub(crate) fn add(node: &Node, member: &Node) -> Result<()> {
    deployment::join(node, member, &[])?.checked()?;
    node.start()?;
    node.wait_ok("/replica")
}

/// A repository on the client host.
pub(crate) struct Repository {
    pub location: String,
    /// The options with which it is read.
    pub access: Vec<String>,
    /// The S3 server.
    pub server: Option<Job>,
}

impl Repository {
    /// An empty directory, which all hosts see.
    pub(crate) fn directory(cluster: &Cluster) -> Result<Repository> {
        let location = cluster.client().sh("mkdir 'the backups'; realpath 'the backups'")?;
        Ok(Repository { location, access: Vec::new(), server: None })
    }

    /// A bucket of SeaweedFS, with TLS and credentials.
    pub(crate) fn s3(cluster: &Cluster) -> Result<Repository> {
        let (client, address) = (cluster.client(), CLIENT.address());
        client.sh(&s3::prepare(&address))?;
        client.sh(&format!("printf '[default]\\naws_access_key_id = backups\\naws_secret_access_key = {S3_SECRET}\\n' > credentials"))?;
        let file = |name: &str| client.home().join(name).display().to_string();
        let (endpoint, ca, credentials) = (s3::endpoint(&address), file("s3.crt"), file("credentials"));
        let access = ["--s3-endpoint", &endpoint, "--s3-ca-file", &ca, "--s3-credentials-file", &credentials];
        let mut repository = Repository {
            location: "s3://backups/db".to_owned(),
            access: access.map(String::from).into(),
            server: None,
        };
        repository.start_server(cluster)?;
        Ok(repository)
    }

    /// Starts the S3 server, and waits until it has the bucket.
    pub(crate) fn start_server(&mut self, cluster: &Cluster) -> Result<()> {
        let (client, address) = (cluster.client(), CLIENT.address());
        self.server = Some(client.spawn(&["sh", "-c", &s3::serve(&address)?])?);
        let script = s3::create_bucket(&address);
        wait_until("the bucket is writable", TIMEOUT, || client.sh(&script).map(|_| true))
    }

    /// Adds encryption, with a key file as an editor on Windows saves it.
    pub(crate) fn encrypted(mut self, cluster: &Cluster) -> Result<Repository> {
        let file = cluster.client().home().join("backup.key");
        std::fs::write(&file, format!("\u{feff}{ENCRYPTION_KEY}\r\n"))?;
        self.access.extend(["--encryption-key-file".to_owned(), file.display().to_string()]);
        Ok(self)
    }

    fn words<'a>(&'a self, first: &[&'a str], more: &[&'a str]) -> Vec<&'a str> {
        let own = [self.location.as_str()].into_iter().chain(self.access.iter().map(String::as_str));
        first.iter().copied().chain(own).chain(more.iter().copied()).collect()
    }

    /// Runs `primacy backup setup`, and returns when the present time is a valid target.
    pub(crate) fn set_up(&self, node: &Node, more: &[&str]) -> Result<Output> {
        let output = node.cli(&self.words(&["backup", "setup", "--force", "--repository"], more))?;
        // pgBackRest records the end of a backup in whole seconds, so the earliest target is the next one.
        let fraction = SystemTime::now().duration_since(UNIX_EPOCH)?.subsec_nanos();
        std::thread::sleep(Duration::from_secs(1) - Duration::from_nanos(fraction.into()));
        Ok(output)
    }

    /// Runs `primacy init --from-backup`.
    pub(crate) fn init(&self, node: &Node, more: &[&str]) -> Result<Output> {
        deployment::init(node, &self.words(&["--from-backup"], more))
    }
}

/// The output of `primacy backup list`.
pub(crate) fn list(node: &Node) -> Result<Value> {
    json(node.cli(&["backup", "list", "-o", "json"])?)
}

/// The types of the backups, such as `full incr`.
pub(crate) fn types(node: &Node) -> Result<String> {
    let listing = list(node)?;
    Ok(listing["backups"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|it| it["type"].as_str())
        .collect::<Vec<_>>()
        .join(" "))
}

fn json(output: Output) -> Result<Value> {
    let text = output.checked()?;
    Ok(serde_json::from_str(&text[text.find('{').context("no JSON")?..])?)
}

/// The primary's time, as a target.
pub(crate) fn now(primary: &Node) -> Result<String> {
    primary.sql("SELECT clock_timestamp()")
}

/// A copy from `primacy restore`.
pub(crate) struct Copy {
    node: Node,
    pub fields: Value,
}

impl Copy {
    pub(crate) fn restore(node: &Node, arguments: &[&str]) -> Result<Copy> {
        let fields = json(node.cli(&[&["restore", "-o", "json", "--to"], arguments].concat())?)?;
        Ok(Copy { node: node.clone(), fields })
    }

    pub(crate) fn sql(&self, statement: &str) -> Result<String> {
        self.node.sql_in(
            &format!("host={} dbname=postgres", self.fields["host"].as_str().context("no host")?),
            &[statement],
        )
    }

    pub(crate) fn discard(self) -> Result<()> {
        self.node
            .cli(&["restore", "--discard", self.fields["copy"].as_str().context("no name")?])?
            .checked()
            .map(drop)
    }
}

/// Runs the commands that `primacy restore` has `printed`, as an operator pastes them.
pub(crate) fn paste(node: &Node, printed: &str, containing: &[&str], table: &str) -> Result<()> {
    let commands = printed
        .lines()
        .filter(|line| line.starts_with("  ") && containing.iter().any(|it| line.contains(it)));
    let script =
        commands.collect::<Vec<_>>().join("\n").replace("DATABASE", "postgres").replace("TABLE", table);
    ensure!(script.lines().count() == containing.len(), "the commands are missing in {printed}");
    node.sh(&script.replace("  primacy ", &format!("{} ", node.program()))).map(drop)
}

/// The findings of `primacy doctor` on backups.
pub(crate) fn findings(node: &Node) -> Result<String> {
    let report = node.cli(&["doctor", "-o", "tsv"])?.text;
    let is_finding = |line: &&str| {
        line.starts_with("backup.") && !["\tok\t", "\tskipped\t"].iter().any(|it| line.contains(it))
    };
    ensure!(report.contains("backup.age"), "{report}");
    Ok(report.lines().filter(is_finding).collect::<Vec<_>>().join("\n"))
}

/// Waits until those findings contain `text`, or until there are none if it is empty.
pub(crate) fn wait_finding(node: &Node, text: &str) -> Result<()> {
    wait_until(&format!("doctor reports {text:?}"), TIMEOUT, || {
        let found = findings(node)?;
        ensure!(found.contains(text) && found.is_empty() == text.is_empty(), "{found}");
        Ok(true)
    })
}

/// Runs a script as root in the host's mount namespace, so that its mounts are that host's alone.
pub(crate) fn as_root(node: &Node, script: &str) -> Result<()> {
    let init = std::fs::read_to_string(node.directory().join("init.pid"))?;
    let status = Command::new("nsenter")
        .args(["--target", &init, "--mount", "--pid", "sh", "-ec", script])
        .status()?;
    ensure!(status.success(), "`{script}` failed");
    Ok(())
}

/// The connection string of the role `app` for whichever of `nodes` is writable.
pub(crate) fn application(nodes: &[&Node]) -> String {
    let hosts: Vec<_> = nodes.iter().map(|node| node.host.address()).collect();
    format!(
        "host={} dbname=postgres user=app password=app target_session_attrs=read-write connect_timeout=2 tcp_user_timeout=3000",
        hosts.join(",")
    )
}

/// Creates pgbench's tables for the role `app`.
pub(crate) fn create_pgbench(client: &Shell, primary: &Node, scale: u32) -> Result<()> {
    primary.sql("GRANT ALL ON SCHEMA public TO app")?;
    pgbench::create_tables(client, &application(&[primary]), scale)
}
