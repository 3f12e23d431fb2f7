//! One node of a cluster.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, fs};

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::time::timeout;
use tokio_postgres::{Config, NoTls};

use crate::client::http::{self, Response};
use crate::client::{Etcd, REST_PORT, first_column, in_namespace};
use crate::host::Service;
use crate::lab::Lab;
use crate::lab::logs::events;
use crate::lab::shell::{Output, Shell, poll_until, wait_until};
use crate::network::Host;
use crate::supervisor::protocol::HostStatus;
use crate::system::paths;
use crate::system::processes::{Signal, Target};

/// Seconds that the fixture waits for a state change. Generous, so that a busy machine does not fail a case.
pub const TIMEOUT: u64 = 120;

/// The time limit of a request or a login that the agent or the server answers at once.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The time limit of [`Node::query`], which can wait for a rejoin.
const QUERY_TIMEOUT: Duration = Duration::from_secs(300);

/// A host with an agent. It dereferences to a [`Shell`] for SQL and commands.
#[derive(Clone)]
pub struct Node {
    /// The node's host in the lab network.
    pub host: Host,
    /// The port of the REST API.
    pub rest_port: u16,
    lab: Arc<Lab>,
    client: Etcd,
    shell: Shell,
    directory: PathBuf,
    namespace: PathBuf,
    config: Arc<Mutex<Value>>,
    started: Arc<AtomicBool>,
}

impl Node {
    pub(super) fn new(lab: Arc<Lab>, client: Etcd, host: Host) -> Result<Node> {
        let directory = paths::lab_dir(&lab.name).join(host.to_string());
        Ok(Node {
            host,
            rest_port: REST_PORT,
            client,
            shell: Shell::new(&lab.name, host),
            namespace: lab.namespace(host)?,
            config: Arc::new(Mutex::new(read_config(&directory.join("agent.yml"))?)),
            started: Arc::default(),
            directory,
            lab,
        })
    }

    /// The directory of the host's files.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The member name: `h1`, `h2` or `h3` unless configured otherwise.
    pub fn name(&self) -> String {
        self.config.lock().expect("the configuration")["name"].as_str().unwrap_or_default().to_owned()
    }

    /// The data directory.
    pub fn data(&self) -> PathBuf {
        self.home().join("data")
    }

    /// The path of the agent's configuration file.
    pub fn config_file(&self) -> String {
        self.directory.join("agent.yml").display().to_string()
    }

    /// The path of this node's agent executable.
    pub fn program(&self) -> String {
        self.directory.join("primacy").display().to_string()
    }

    /// Merges `patch` into the configuration file; `null` removes a key. Does not reload a running agent.
    pub fn configure(&self, patch: Value) {
        let mut config = self.config.lock().expect("the configuration");
        if self.has_generated_config() {
            *config = read_config(self.config_file().as_ref()).expect("read the configuration file");
        }
        merge(&mut config, patch);
        fs::write(self.config_file(), format!("{config:#}\n")).expect("write the configuration file");
    }

    /// Replaces the whole configuration file.
    pub(crate) fn replace_config(&self, config: Value) {
        *self.config.lock().expect("the configuration") = config;
        self.configure(json!({}));
    }

    /// Makes the node use the file that `primacy init` or `primacy join` has written to its home directory.
    pub(crate) fn use_generated_config(&self) -> Result<()> {
        fs::remove_file(self.config_file())?;
        std::os::unix::fs::symlink(self.home().join("primacy.yml"), self.config_file())?;
        // The hosts share the memory and the file system, and so the default socket directory.
        let parameters =
            json!({"unix_socket_directories": self.directory.join("run"), "shared_buffers": "32MB"});
        let has_postgres = fs::read_to_string(self.config_file())?.contains("bin_dir");
        self.configure(if has_postgres {
            json!({"postgresql": {"parameters": parameters, "default_parameters": null}})
        } else {
            json!({})
        });
        Ok(())
    }

    fn has_generated_config(&self) -> bool {
        Path::new(&self.config_file()).is_symlink()
    }

    /// Replaces the agent executable, as a package upgrade does. Running processes keep the previous one.
    pub fn install_agent(&self, executable: &Path) -> Result<()> {
        let _ = fs::remove_file(self.program());
        fs::copy(executable, self.program())
            .map(drop)
            .with_context(|| format!("copy {}", executable.display()))
    }

    /// Like [`Node::install_agent`], with the executable under test.
    pub(crate) fn install_tested_agent(&self) -> Result<()> {
        let _ = fs::remove_file(self.program());
        Ok(fs::hard_link(self.lab.agent(), self.program())?)
    }

    /// Makes the agent's service run `command FILE` in the home directory, as Patroni's service does.
    pub(crate) fn install_command(&self, command: &str) -> Result<()> {
        let _ = fs::remove_file(self.program());
        // The service runs `primacy agent FILE`.
        fs::write(
            self.program(),
            format!("#!/bin/sh\ncd {} && exec {command} \"$2\"\n", self.home().display()),
        )?;
        Ok(fs::set_permissions(self.program(), fs::Permissions::from_mode(0o755))?)
    }

    /// Starts the agent without waiting for it. It is restarted whenever it exits.
    pub fn start(&self) -> Result<()> {
        self.supervise(true)
    }

    /// Starts the agent, which is not restarted when it exits.
    pub(crate) fn start_once(&self) -> Result<()> {
        self.start()?;
        poll_until("the agent starts", TIMEOUT, || Ok(self.processes()?.agent.is_some()))?;
        self.lab.set_enabled(self.host, Service::Agent, false)
    }

    /// Sets whether the agent is started when it is not running.
    pub fn supervise(&self, enabled: bool) -> Result<()> {
        self.started.store(enabled, Ordering::Relaxed);
        self.lab.set_enabled(self.host, Service::Agent, enabled)
    }

    pub(super) fn is_started(&self) -> bool {
        self.started.load(Ordering::Relaxed)
    }

    /// Stops the agent with SIGTERM and waits until it has exited.
    pub fn stop(&self) -> Result<()> {
        self.supervise(false)?;
        self.signal(&[Target::Agent], Signal::Terminate)?;
        wait_until("the agent exits", TIMEOUT, || Ok(self.processes()?.agent.is_none()))
    }

    /// Kills all processes of the host at once. Commands work afterwards; the agent stays down until started.
    pub fn crash(&self) -> Result<()> {
        self.supervise(false)?;
        self.lab.power(self.host, false)?;
        self.lab.power_on_idle(self.host)
    }

    /// Sends a signal to processes of the host.
    pub fn signal(&self, targets: &[Target], signal: Signal) -> Result<()> {
        self.lab.signal(self.host, targets, signal).map(drop)
    }

    /// Marks the database. A file at the top of the data directory would be the host's, and survive a rewind or a re-clone.
    pub fn mark(&self) -> Result<()> {
        self.sh(&format!("touch data/global/mark-{}", self.name())).map(drop)
    }

    /// Whether the database has been neither rewound nor replaced since [`Node::mark`].
    pub fn is_marked(&self) -> bool {
        self.data().join(format!("global/mark-{}", self.name())).exists()
    }

    /// Stops all PostgreSQL processes with SIGSTOP.
    pub fn freeze(&self) -> Result<()> {
        self.signal(&Target::POSTGRES, Signal::Stop)
    }

    /// Resumes all stopped processes that still exist.
    pub fn thaw(&self) {
        self.lab.thaw(self.host, &Target::ALL);
    }

    /// The host's process IDs, as seen from outside the host.
    pub fn processes(&self) -> Result<HostStatus> {
        self.lab.host_status(self.host)
    }

    /// Runs `primacy WORDS --config-file FILE`.
    pub fn cli(&self, args: &[&str]) -> Result<Output> {
        let own = Some(self.program()).filter(|program| Path::new(program).exists());
        let program = own.unwrap_or_else(|| self.lab.agent().display().to_string());
        self.try_run(&[&[program.as_str()], args, &["--config-file", &self.config_file()]].concat())
    }

    /// Sends a REST request from the node's own host, with the configured password if there is one.
    /// `Value::Null` means no body.
    pub fn rest(&self, method: &str, path: &str, body: Value) -> Result<Response> {
        self.rest_text(method, path, Some(&body).filter(|body| !body.is_null()).map(Value::to_string))
    }

    /// Like [`Node::rest`], with a body that need not be JSON.
    pub(crate) fn rest_text(&self, method: &str, path: &str, body: Option<String>) -> Result<Response> {
        let limit = if method == "GET" { REQUEST_TIMEOUT } else { Duration::from_secs(TIMEOUT) };
        let [method, path] = [method, path].map(str::to_owned);
        let address = format!("{}:{}", self.host.address(), self.rest_port);
        let login = self.config.lock().expect("the configuration")["restapi"]["authentication"].clone();
        let has_tls = self.has_generated_config();
        let request = move || async move {
            let login = login["username"].as_str().zip(login["password"].as_str());
            if has_tls {
                timeout(limit, http::send_with_tls(&address, &method, &path, login, body)).await?
            } else {
                timeout(limit, http::send(&address, &method, &path, login, body)).await?
            }
        };
        in_namespace(self.namespace.clone(), request)?.join().ok().context("the lab has ended")?
    }

    /// Sends a GET request from the client host, or a POST request if there is a body. Network rules apply to it.
    pub fn call(&self, path: &str, body: Option<&Value>, limit: Duration) -> Result<Response> {
        self.client.block_on(self.client.http.call(self.host, self.rest_port, path, body, limit))?
    }

    /// Whether a GET request from the client host returns 200 within `limit`.
    pub(crate) fn is_ok_for_client(&self, path: &str, limit: Duration) -> bool {
        self.call(path, None, limit).is_ok_and(|response| response.code == 200)
    }

    /// Runs SQL as the superuser from the client host, without starting a process. Returns the first column of each row.
    pub fn query(&self, statement: &str) -> Result<Vec<String>> {
        let section = self.config.lock().expect("the configuration")["postgresql"].clone();
        let port = section["connect_address"].as_str().and_then(|address| address.rsplit_once(':'));
        let mut config = Config::new();
        config.host(self.host.address()).port(port.map_or(Ok(5432), |(_, port)| port.parse())?);
        config.user("postgres").dbname("postgres").application_name("lab");
        config.password(section["authentication"]["superuser"]["password"].as_str().unwrap_or_default());
        let run = async {
            let (client, connection) = timeout(REQUEST_TIMEOUT, config.connect(NoTls)).await??;
            tokio::spawn(connection);
            anyhow::Ok(first_column(&timeout(QUERY_TIMEOUT, client.simple_query(statement)).await??))
        };
        self.client.block_on(run)?.with_context(|| format!("{statement} on {self:?}"))
    }

    /// Like [`Node::query`], for a query that returns one value.
    pub fn value(&self, statement: &str) -> Result<String> {
        self.query(statement)?.pop().with_context(|| format!("{statement} on {self:?} returned nothing"))
    }

    /// Sends a GET request.
    pub fn get(&self, path: &str) -> Result<Response> {
        self.rest("GET", path, Value::Null)
    }

    /// Whether a GET request returns 200.
    pub fn is_ok(&self, path: &str) -> bool {
        self.get(path).is_ok_and(|response| response.code == 200)
    }

    /// Waits until a GET request returns 200.
    pub(crate) fn wait_ok(&self, path: &str) -> Result<()> {
        wait_until(&format!("{path} returns 200 on {self:?}"), TIMEOUT, || Ok(self.get(path)?.code == 200))
    }

    /// Waits until a query returns `expected`.
    pub(crate) fn wait_sql(&self, query: &str, expected: &str) -> Result<()> {
        wait_until(&format!("`{query}` returns {expected:?} on {self:?}"), TIMEOUT, || {
            let result = self.sql(query)?;
            anyhow::ensure!(result == expected, "it returns {result:?}");
            Ok(true)
        })
    }

    /// The agent's log.
    pub fn log(&self) -> String {
        self.read("agent.log")
    }

    /// Whether the agent has logged the core event with this name.
    pub(crate) fn has_logged_event(&self, name: &str) -> bool {
        events(&self.log()).any(|event| event.name == name)
    }

    /// PostgreSQL's log.
    pub fn postgres_log(&self) -> String {
        self.read("postgres/data.run/postgres.log")
    }

    /// Waits until the agent's log contains `text`.
    pub(crate) fn wait_log(&self, text: &str) -> Result<()> {
        wait_until(&format!("{self:?} logs {text:?}"), TIMEOUT, || Ok(self.log().contains(text)))
    }

    /// A file in the host's directory; empty if it is missing.
    pub fn read(&self, file: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.directory.join(file)).unwrap_or_default()).into_owned()
    }
}

impl std::ops::Deref for Node {
    type Target = Shell;

    fn deref(&self) -> &Shell {
        &self.shell
    }
}

impl PartialEq for Node {
    fn eq(&self, other: &Node) -> bool {
        self.host == other.host
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.host)
    }
}

fn merge(target: &mut Value, patch: Value) {
    match (target, patch) {
        (Value::Object(target), Value::Object(patch)) => {
            for (key, value) in patch {
                if value.is_null() {
                    target.remove(&key);
                } else {
                    merge(target.entry(key).or_insert_with(|| json!({})), value);
                }
            }
        }
        (target, patch) => *target = patch,
    }
}

fn read_config(file: &Path) -> Result<Value> {
    serde_saphyr::from_str(&fs::read_to_string(file)?).with_context(|| format!("parse {}", file.display()))
}
