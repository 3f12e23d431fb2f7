//! A real etcd cluster on loopback, whose members can be frozen and killed.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use primacy_etcd::{Client, Config, Endpoint, Instant};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use crate::ports::reserve_port;

/// The time allowed for a cluster to start or elect a leader on a loaded machine.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Cluster {
    members: Vec<Member>,
    directory: PathBuf,
    security: Security,
}

/// The TLS and authentication settings of a test cluster.
#[derive(Clone, Default)]
pub(crate) struct Security {
    /// Additional command-line arguments for the members.
    pub arguments: Vec<String>,
    /// The clients' TLS settings.
    pub tls: Option<primacy_tls::Client>,
}

struct Member {
    process: Child,
    endpoint: Endpoint,
    log: PathBuf,
}

impl Cluster {
    /// Starts a cluster of `size` members and waits until it accepts writes.
    pub(crate) async fn start(size: usize) -> Cluster {
        Cluster::start_secured(Security::default(), size).await
    }

    /// Like `start`, with TLS or authentication settings.
    pub(crate) async fn start_secured(security: Security, size: usize) -> Cluster {
        let directory = new_directory();
        let ports: Vec<(u16, u16)> = (0..size).map(|_| (reserve_port(), reserve_port())).collect();
        let members = (0..size).map(|index| Member::start(index, &ports, &directory, &security)).collect();
        let mut cluster = Cluster { members, directory, security };
        cluster.wait_until_writable().await;
        cluster
    }

    pub(crate) fn endpoint(&self, member: usize) -> &Endpoint {
        &self.members[member].endpoint
    }

    /// A client that uses these members, in this order.
    pub(crate) fn client_of(&self, members: &[usize]) -> Client {
        Client::new(self.config(members)).expect("a client")
    }

    /// The configuration for a client of these members.
    pub(crate) fn config(&self, members: &[usize]) -> Config {
        let endpoints = members.iter().map(|member| self.endpoint(*member).to_string());
        Config { tls: self.security.tls.clone(), ..Config::new(endpoints) }
    }

    /// A client of all members.
    pub(crate) fn client(&self) -> Client {
        self.client_of(&(0..self.members.len()).collect::<Vec<_>>())
    }

    /// The members' indexes, with the Raft leader first.
    pub(crate) async fn by_role(&self) -> Vec<usize> {
        let client = self.client();
        let mut order: Vec<usize> = (0..self.members.len()).collect();
        let leader = client.status(self.endpoint(0), soon()).await.expect("the status of a member").leader_id;
        let mut ids = Vec::new();
        for member in &self.members {
            let status = client.status(&member.endpoint, soon()).await.expect("the status of a member");
            ids.push(status.header.member_id);
        }
        order.sort_by_key(|member| Some(ids[*member]) != leader);
        order
    }

    /// Stops a member and waits until it has stopped; on a busy machine it could otherwise still answer a
    /// request.
    pub(crate) fn freeze(&self, member: usize) {
        let pid = self.members[member].pid();
        kill_process(pid, Signal::STOP).expect("freeze a member");
        waitpid(Some(pid), WaitOptions::UNTRACED).expect("wait until the member has stopped");
    }

    pub(crate) fn thaw(&self, member: usize) {
        kill_process(self.members[member].pid(), Signal::CONT).expect("thaw a member");
    }

    pub(crate) fn kill(&mut self, member: usize) {
        self.members[member].end();
    }

    /// Kills a cluster's only member and starts an empty cluster at its address.
    pub(crate) async fn replace(&mut self, member: usize) {
        assert_eq!(self.members.len(), 1, "only a single-member cluster can be replaced");
        self.kill(member);
        let port =
            self.endpoint(member).to_string().rsplit_once(':').expect("a port").1.parse().expect("a number");
        let directory = self.directory.join("replacement");
        fs::create_dir_all(&directory).expect("create a directory");
        // etcd derives a new cluster's ID from its peer addresses, so a new peer port gives a new ID.
        self.members[member] = Member::start(0, &[(port, reserve_port())], &directory, &self.security);
        self.wait_until_writable().await;
    }

    async fn wait_until_writable(&mut self) {
        let end = Instant::now() + STARTUP_TIMEOUT;
        for member in 0..self.members.len() {
            let client = self.client_of(&[member]);
            while let Err(error) = client.put("started", "", None, soon()).await {
                if let Some(ended) = self.members.iter_mut().position(Member::has_ended) {
                    panic!("etcd has ended:\n{}", self.log(ended));
                }
                assert!(Instant::now() < end, "etcd did not start: {error}\n{}", self.log(member));
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }

    fn log(&self, member: usize) -> String {
        fs::read_to_string(&self.members[member].log).unwrap_or_default()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.members.iter_mut().for_each(Member::end);
        let _ = fs::remove_dir_all(&self.directory);
    }
}

impl Member {
    fn start(index: usize, ports: &[(u16, u16)], directory: &Path, security: &Security) -> Member {
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let scheme = if security.tls.is_some() { "https" } else { "http" };
        let client = format!("{scheme}://127.0.0.1:{}", ports[index].0);
        let peer = url(ports[index].1);
        let all = ports.iter().enumerate().map(|(i, (_, peer))| format!("m{i}={}", url(*peer)));
        let path = directory.join(format!("{index}.log"));
        let log = File::create(&path).expect("create a log");
        let process = Command::new("etcd")
            .args(["--name", &format!("m{index}"), "--logger", "zap", "--log-outputs", "stderr"])
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &all.collect::<Vec<_>>().join(",")])
            .args(["--heartbeat-interval", "50", "--election-timeout", "500"])
            // On a busy disk, a flush can outlast that timeout. No test simulates a power failure.
            .arg("--unsafe-no-fsync")
            .args(&security.arguments)
            .arg("--data-dir")
            .arg(directory.join(index.to_string()))
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log)
            .spawn()
            .expect("these tests need etcd in PATH: install the Debian package etcd-server");
        let endpoint = format!("127.0.0.1:{}", ports[index].0).parse().expect("an endpoint");
        Member { process, endpoint, log: path }
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.process)
    }

    fn has_ended(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(Some(_)))
    }

    fn end(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The default deadline of one call.
pub(crate) fn soon() -> Instant {
    Instant::now() + Duration::from_secs(5)
}

pub(crate) fn new_directory() -> PathBuf {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let directory = std::env::temp_dir().join(format!("primacy-etcd-{}-{number}", std::process::id()));
    fs::create_dir_all(&directory).expect("create a temporary directory");
    directory
}
