//! A single server of any store on loopback ports.

use super::{DOCUMENT, TIMEOUT, key};
use crate::StoreClient;
use crate::backend::Backend as _;
use crate::backends::document::Native as _;
use crate::testing::reserve_port;
use primacy_member::settings::Settings;
use primacy_verify::system::paths;
use primacy_verify::system::stores::{Server, Store};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::Instant;

/// Dropping it stops the process and deletes its data.
pub(super) struct TestServer {
    store: Store,
    pub files: Server,
    command: Vec<String>,
    process: Option<Child>,
    _directory: TempDir,
}

impl TestServer {
    /// `None` if the store is neither installed nor available.
    pub(super) fn new(store: Store) -> Option<TestServer> {
        let has_consul =
            primacy_verify::system::stores::consul().exists() || paths::program("micromamba").is_some();
        if store == Store::Consul && !has_consul {
            eprintln!("skipped: put consul or micromamba in PATH");
            return None;
        }
        static INSTALLATION: std::sync::Mutex<()> = std::sync::Mutex::new(());
        INSTALLATION
            .lock()
            .map(|_held| store.install())
            .expect("no installation has failed")
            .expect("the server");
        let directory = TempDir::new().expect("a directory");
        let ports = [(); 4].map(|()| reserve_port());
        let files = Server {
            directory: directory.path().to_owned(),
            addresses: vec!["127.0.0.1".to_owned()],
            index: 0,
            ports,
        };
        Some(TestServer { store, files, command: Vec::new(), process: None, _directory: directory })
    }

    pub(super) async fn start(store: Store) -> Option<TestServer> {
        let mut server = TestServer::new(store)?;
        server.run("", "").await;
        Some(server)
    }

    /// Starts the server with further `settings`, and waits until a client with the further `keys` can read.
    pub(super) async fn run(&mut self, settings: &str, keys: &str) {
        let [client, peer, ..] = self.files.ports.map(|port| format!("http://127.0.0.1:{port}"));
        self.command = match self.store {
            Store::Consul => self.files.consul_command(settings),
            Store::ZooKeeper => {
                self.files.configure_zookeeper(settings).expect("the files");
                self.files.zookeeper_command()
            }
            Store::Etcd => format!(
                "etcd --data-dir data --listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer} \
                 --initial-advertise-peer-urls {peer} --initial-cluster default={peer}"
            )
            .split(' ')
            .map(str::to_owned)
            .collect(),
        };
        self.spawn(keys).await;
    }

    async fn spawn(&mut self, keys: &str) {
        let log = std::fs::File::create(self.files.directory.join("log")).expect("a log");
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..]).current_dir(&self.files.directory).stdin(Stdio::null());
        self.process = Some(
            command.stdout(log.try_clone().expect("the log")).stderr(log).spawn().expect("the server starts"),
        );
        let client = self.client(keys);
        let deadline = Instant::now() + TIMEOUT * 3;
        while let Err(error) = client.get_all(Duration::from_secs(1)).await {
            let log = || std::fs::read_to_string(self.files.directory.join("log")).unwrap_or_default();
            if let Some(Ok(Some(status))) = self.process.as_mut().map(Child::try_wait) {
                panic!("the server has ended with {status}:\n{}", log());
            }
            assert!(Instant::now() < deadline, "{error}\n{}", log());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Runs `script` in the directory of the stopped server.
    pub(crate) async fn restart_after(&mut self, script: &str) {
        self.stop();
        self.shell(script);
        self.spawn("").await;
    }

    /// Runs `script` in the server's directory, and returns its output.
    pub(super) fn shell(&self, script: &str) -> String {
        let output = Command::new("sh")
            .args(["-ec", script])
            .current_dir(&self.files.directory)
            .output()
            .expect("a shell");
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// The settings of a member. `keys` are added to the store's section, and may override its address.
    pub(super) fn settings(&self, keys: &str) -> Settings {
        let (section, name) = match self.store {
            Store::Etcd => ("etcd3", "hosts"),
            Store::Consul => ("consul", "host"),
            Store::ZooKeeper => ("zookeeper", "hosts"),
        };
        let address = if keys.contains(name) {
            String::new()
        } else {
            format!("{name}: '127.0.0.1:{}',", self.files.ports[0])
        };
        let yaml = format!(
            "{{scope: c, namespace: s, name: a, restapi: {{listen: '127.0.0.1:1'}}, {section}: {{{address} {keys}}}, \
             postgresql: {{listen: '127.0.0.1:1', data_dir: /data}}}}"
        );
        Settings::parse(&yaml).expect("valid settings")
    }

    /// A client with its own connections.
    pub(super) fn client(&self, keys: &str) -> StoreClient {
        StoreClient::for_command(&self.settings(keys)).expect("a client")
    }

    /// The text of the document.
    pub(super) async fn document(&self) -> String {
        let listing = match self.client("") {
            StoreClient::Consul(client) => client.native.read(true).await,
            StoreClient::ZooKeeper(client) => client.native.read(true).await,
            other => panic!("{} has its own test", other.name()),
        };
        String::from_utf8_lossy(&listing.expect("a read")[&key(DOCUMENT)].value).into_owned()
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.stop();
    }
}
