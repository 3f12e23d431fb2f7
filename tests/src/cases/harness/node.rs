//! One node of a case's cluster.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, fs};

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::member_config;
use crate::client::http::{self, Response};
use crate::client::{REST_PORT, in_namespace};
use crate::host::Service;
use crate::lab::Lab;
use crate::lab::logs::events;
use crate::lab::shell::{Output, Shell, wait_until};
use crate::network::{CLIENT, Host};
use crate::supervisor::protocol::{HostStatus, Request};
use crate::system::paths;
use crate::system::processes::{Signal, Target};

/// Seconds that the harness waits for a state change. Generous, so that a busy machine does not fail a case.
pub const TIMEOUT: u64 = 120;

/// A host with an agent. It dereferences to a [`Shell`] for SQL and commands.
#[derive(Clone)]
pub struct Node {
    /// The node's host in the lab network.
    pub host: Host,
    lab: Arc<Mutex<Lab>>,
    shell: Shell,
    directory: PathBuf,
    namespace: PathBuf,
    config: Arc<Mutex<Value>>,
    started: Arc<AtomicBool>,
}

impl Node {
    pub(super) fn new(lab: Arc<Mutex<Lab>>, host: Host) -> Result<Node> {
        let (name, namespace) = {
            let lab = lab.lock().expect("the lab");
            (lab.name.clone(), lab.namespace(host)?)
        };
        let (directory, shell) = (paths::lab_dir(&name).join(host.to_string()), Shell::new(&name, host));
        let node =
            Node { host, lab, shell, directory, namespace, config: Arc::default(), started: Arc::default() };
        node.configure(default_config(host, &node.directory)?);
        node.install_tested_agent()?;
        Ok(node)
    }

    pub(super) fn lab(&self) -> MutexGuard<'_, Lab> {
        self.lab.lock().unwrap_or_else(PoisonError::into_inner)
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
            let text = fs::read_to_string(self.config_file()).expect("read the configuration file");
            *config = serde_saphyr::from_str(&text).expect("parse the configuration file");
        }
        merge(&mut config, patch);
        fs::write(self.config_file(), format!("{config:#}\n")).expect("write the configuration file");
    }

    /// Makes the node use the file that `primacy init` or `primacy join` has written to its home directory.
    pub(crate) fn use_generated_config(&self) -> Result<()> {
        fs::remove_file(self.config_file())?;
        std::os::unix::fs::symlink(self.home().join("primacy.yml"), self.config_file())?;
        // The hosts share the file system, and so the default socket directory.
        let parameters =
            json!({"unix_socket_directories": self.directory.join("run"), "shared_buffers": "32MB"});
        let has_postgres = fs::read_to_string(self.config_file())?.contains("bin_dir");
        self.configure(if has_postgres {
            json!({"postgresql": {"parameters": parameters}})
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
    pub fn install_tested_agent(&self) -> Result<()> {
        let _ = fs::remove_file(self.program());
        Ok(fs::hard_link(self.directory.with_file_name("bin").join("primacy"), self.program())?)
    }

    /// Starts the agent without waiting for it. It is restarted whenever it exits.
    pub fn start(&self) -> Result<()> {
        self.supervise(true)
    }

    /// Sets whether the agent is started when it is not running.
    pub fn supervise(&self, enabled: bool) -> Result<()> {
        self.started.store(enabled, Ordering::Relaxed);
        self.lab().request(Request::Service(self.host, Service::Agent, enabled)).map(drop)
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
        self.lab().request(Request::Power(self.host, false))?;
        self.lab().power_on_idle(self.host)
    }

    /// Sends a signal to processes of the host.
    pub fn signal(&self, targets: &[Target], signal: Signal) -> Result<()> {
        self.lab().signal(self.host, targets, signal).map(drop)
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
        for target in Target::ALL {
            let _ = self.signal(&[target], Signal::Continue);
        }
    }

    /// The host's process IDs, as seen from outside the host.
    pub fn processes(&self) -> Result<HostStatus> {
        self.lab().status()?.hosts.into_iter().find(|status| status.host == self.host).context("no such host")
    }

    /// Runs `primacy WORDS --config-file FILE`.
    pub fn cli(&self, args: &[&str]) -> Result<Output> {
        self.try_run(&[&[self.program().as_str()], args, &["--config-file", &self.config_file()]].concat())
    }

    /// Sends a REST request from the node's own host, with the configured password if there is one.
    /// `Value::Null` means no body.
    pub fn rest(&self, method: &'static str, path: &str, body: Value) -> Result<Response> {
        let (host, path) = (self.host, path.to_owned());
        let limit = Duration::from_secs(if method == "GET" { 5 } else { TIMEOUT });
        let login = self.config.lock().expect("the configuration")["restapi"]["authentication"].clone();
        let has_tls = self.has_generated_config();
        let request = move || async move {
            let body = Some(&body).filter(|body| !body.is_null()).map(Value::to_string);
            let login = login["username"].as_str().zip(login["password"].as_str());
            let address = format!("{}:{REST_PORT}", host.address());
            if has_tls {
                timeout(limit, http::send_with_tls(&address, method, &path, login, body)).await?
            } else {
                timeout(limit, http::send(&address, method, &path, login, body)).await?
            }
        };
        in_namespace(self.namespace.clone(), request)?.join().ok().context("the lab has ended")?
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
    pub fn wait_ok(&self, path: &str) -> Result<()> {
        wait_until(&format!("{path} returns 200 on {self:?}"), TIMEOUT, || Ok(self.get(path)?.code == 200))
    }

    /// Waits until a query returns `expected`.
    pub fn wait_sql(&self, query: &str, expected: &str) -> Result<()> {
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
    pub fn has_logged_event(&self, name: &str) -> bool {
        events(&self.log()).any(|event| event.name == name)
    }

    /// PostgreSQL's log.
    pub fn postgres_log(&self) -> String {
        self.read("postgres/data.run/postgres.log")
    }

    /// Waits until the agent's log contains `text`.
    pub fn wait_log(&self, text: &str) -> Result<()> {
        wait_until(&format!("{self:?} logs {text:?}"), TIMEOUT, || Ok(self.log().contains(text)))
    }

    fn read(&self, file: &str) -> String {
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

fn default_config(host: Host, directory: &Path) -> Result<Value> {
    let mut config = member_config::common(host, directory)?;
    config["etcd3"] = json!({ "hosts": format!("{}:2379", CLIENT.address()) });
    config["watchdog"] = json!({ "mode": "off" });
    config["bootstrap"] = json!({
        "dcs": { "postgresql": { "use_pg_rewind": true, "parameters": { "shared_buffers": "32MB" } } },
        "initdb": [{ "encoding": "UTF8" }, "data-checksums"],
    });
    Ok(config)
}
