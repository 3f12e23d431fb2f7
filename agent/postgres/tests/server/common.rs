//! Helpers for the tests against a real PostgreSQL. PostgreSQL refuses to run as root, so a test that is
//! started as root runs itself again as the user `postgres`.

#[path = "../../../testing/ports.rs"]
mod ports;

use ports::reserve_port;
use primacy_guard::kill::Instance;
use primacy_guard::proc::Proc;
use primacy_postgres::{
    DataDirState, DesiredConfig, Instant, Position, Postgres, Runner, Settings, TimelineHistory, Upstream,
    User,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io::Read as _;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// A password with characters that are special in SQL, connection strings and password files.
pub(crate) const SECRET: &str = r"it's:a\secret";

/// The directory of the PostgreSQL programs under test; use it as `{BIN}` in a format string.
pub(crate) const BIN: BinDir = BinDir;

/// Displays the directory that `PRIMACY_TEST_PG` selects: a path, or a major version in Debian's layout (default 15).
pub(crate) struct BinDir;

impl std::fmt::Display for BinDir {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let selected = std::env::var("PRIMACY_TEST_PG").ok().filter(|text| !text.is_empty());
        match selected.as_deref().unwrap_or("15") {
            path if path.contains('/') => f.write_str(path),
            major => write!(f, "/usr/lib/postgresql/{major}/bin"),
        }
    }
}

pub(crate) fn soon() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

/// Held while the test binary is copied and the child is started.
static COPYING: Mutex<()> = Mutex::new(());

/// Returns true if the caller should run the test itself. As root, it runs the named test as `postgres` and
/// returns false.
pub(crate) fn as_postgres(test: &str) -> bool {
    assert!(
        Path::new(&BIN.to_string()).join("postgres").exists(),
        "no PostgreSQL in {BIN}: install it, or set PRIMACY_TEST_PG to a major version or a bin directory"
    );
    if !rustix::process::geteuid().is_root() {
        return true;
    }
    // The build directory may be readable only by root.
    let copy = std::env::temp_dir().join(format!("primacy-postgres-test-{}-{test}", std::process::id()));
    let mut again = Command::new("setpriv");
    again.args(["--reuid=postgres", "--regid=postgres", "--init-groups"]).arg(&copy);
    again.args(["--exact", test, "--nocapture"]).current_dir("/");
    // A child forked while another copy is being written inherits its descriptor, and that copy then fails
    // with "text file busy".
    let copying = COPYING.lock().unwrap();
    fs::copy(std::env::current_exe().unwrap(), &copy).unwrap();
    fs::set_permissions(&copy, fs::Permissions::from_mode(0o755)).unwrap();
    let child = again.stdout(Stdio::piped()).spawn().unwrap();
    drop(copying);
    let done = child.wait_with_output().unwrap();
    fs::remove_file(&copy).unwrap();
    let output = String::from_utf8_lossy(&done.stdout);
    assert!(done.status.success(), "{test} failed as user postgres: {output}");
    assert!(output.contains("1 passed"), "no test is named {test}: {output}");
    false
}

/// A [`Runner`] that starts and kills the postmaster without a guard, which has its own tests.
pub(crate) struct DirectRunner {
    data_dir: PathBuf,
    child: Mutex<Option<Child>>,
}

impl DirectRunner {
    pub(crate) fn is_running(&self) -> bool {
        let mut child = self.child.lock().unwrap();
        child.as_mut().is_some_and(|child| child.try_wait().unwrap().is_none())
    }
}

impl Runner for DirectRunner {
    async fn start(
        &self,
        argv: Vec<OsString>,
        preload: Option<String>,
        log: PathBuf,
        _: bool,
    ) -> Result<(), String> {
        let log = fs::File::options().create(true).append(true).open(log).unwrap();
        let mut command = Command::new(&argv[0]);
        command.args(&argv[1..]).current_dir(&self.data_dir).process_group(0);
        // libpq would look for certificates in root's home directory, which this user cannot read.
        command.env_remove("HOME");
        command.envs(preload.map(|value| ("LD_PRELOAD", value)));
        let child = command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn();
        *self.child.lock().unwrap() = Some(child.map_err(|e| e.to_string())?);
        Ok(())
    }

    async fn kill_all(&self) -> Result<(), String> {
        if let Some(child) = self.child.lock().unwrap().as_mut() {
            child.kill().map_err(|e| e.to_string())?;
            child.wait().map_err(|e| e.to_string())?;
        }
        // Children, such as an archiver that waits to retry, can outlive the postmaster and hold its shared memory.
        let proc = Proc::open().map_err(|e| e.to_string())?;
        Instance::new(&self.data_dir, None, proc.into()).kill(Duration::from_secs(60))
    }

    async fn any_left(&self) -> Result<bool, String> {
        Ok(self.is_running())
    }
}

pub(crate) struct Node {
    pub postgres: Postgres,
    pub runner: DirectRunner,
    pub root: PathBuf,
    pub port: u16,
}

impl Node {
    pub(crate) fn new(name: &str) -> Node {
        Node::with(name, &[], &[])
    }

    /// A node with additional `initdb` options and parameters.
    pub(crate) fn with(name: &str, initdb: &[&str], parameters: &[(&str, &str)]) -> Node {
        // These tests simulate no power failure, so they need no fsync.
        let parameters = [("shared_buffers", "16MB"), ("fsync", "off")].iter().chain(parameters);
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let root = std::env::temp_dir().join(format!("primacy-pg-{}-{number}-{name}", std::process::id()));
        fs::create_dir_all(root.join("run")).unwrap();
        let user = |name: &str| User { name: name.into(), password: Some(SECRET.into()), ..User::default() };
        let data_dir = root.join("data");
        let port = reserve_port();
        let postgres = Postgres::new(Settings {
            name: name.into(),
            scope: "test".into(),
            bin_dir: BIN.to_string().into(),
            data_dir: data_dir.clone(),
            run_dir: root.join("run"),
            listen_addresses: "127.0.0.1".into(),
            port,
            superuser: user("postgres"),
            peer: false,
            replication: user("replicator"),
            rewind: user("rewinder"),
            synchronous: false,
            chosen: false,
            ends_synchronous: false,
            desired: DesiredConfig {
                parameters: parameters
                    .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                    .collect(),
                pg_hba: vec![],
                ..DesiredConfig::default()
            },
            permanent_slots: BTreeSet::new(),
            restore_command: None,
            commit_library: true,
            custom_conf: None,
            initdb: ["--encoding=UTF8", "--no-sync"].iter().chain(initdb).map(ToString::to_string).collect(),
            basebackup: vec!["--max-rate=1000M".into(), "--verbose".into()],
            stall: primacy_postgres::STALL_TIMEOUT,
            ..Settings::default()
        });
        Node { postgres, runner: DirectRunner { data_dir, child: Mutex::default() }, root, port }
    }

    /// A new handle to the same instance with changed settings, as a restarted agent would have.
    pub(crate) fn with_settings(&self, change: impl FnOnce(&mut Settings)) -> Postgres {
        let mut settings = self.postgres.current_settings().as_ref().clone();
        change(&mut settings);
        Postgres::new(settings)
    }

    /// Replaces this node's handle with one that has changed settings.
    pub(crate) fn reconfigured(mut self, change: impl FnOnce(&mut Settings)) -> Node {
        self.postgres = self.with_settings(change);
        self
    }

    pub(crate) fn upstream(&self) -> Upstream {
        Upstream { host: "127.0.0.1".into(), port: self.port }
    }

    pub(crate) async fn inspected(&self) -> primacy_postgres::DataDirInfo {
        match self.postgres.inspect(soon()).await.unwrap() {
            DataDirState::Present(present) => present,
            other => panic!("{other:?}"),
        }
    }

    /// The path of the segment on timeline 1 that contains `lsn`, for a segment size of 1 MB.
    pub(crate) fn segment(&self, lsn: u64) -> PathBuf {
        self.root.join(format!("data/pg_wal/00000001{:08X}{:08X}", lsn >> 32, (lsn & 0xffff_ffff) >> 20))
    }

    /// All segments, in order.
    pub(crate) fn segments(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.root.join("data/pg_wal")).unwrap();
        let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.retain(|path| path.is_file());
        paths.sort();
        paths
    }

    /// Stops streaming and archive restore, and returns the final WAL position.
    pub(crate) async fn sealed_position(&self, deadline: Instant) -> Position {
        self.postgres.stop_wal_sources(deadline).await.unwrap();
        self.position().await
    }

    /// Waits until this standby is streaming and has received the WAL up to `position`.
    pub(crate) async fn wait_for_wal(&self, position: Position) {
        let until = soon();
        loop {
            let probe = self.postgres.probe(soon()).await.unwrap();
            if probe.streaming && probe.position >= position {
                assert_eq!(probe.position.timeline, position.timeline);
                return;
            }
            assert!(Instant::now() < until, "{probe:?} doesn't reach {position:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until exactly these standbys stream from this node.
    pub(crate) async fn wait_for_standbys(&self, names: &[&str]) {
        let until = soon();
        while !self.postgres.probe(soon()).await.unwrap().followers.keys().eq(names) {
            assert!(Instant::now() < until, "not followed by {names:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) async fn position(&self) -> Position {
        self.postgres.probe(soon()).await.unwrap().position
    }

    pub(crate) async fn run_sql(&self, sql: &str) {
        self.query(sql);
    }

    /// Runs SQL and returns its output, one line per row.
    pub(crate) fn query(&self, sql: &str) -> String {
        let output = self.psql(sql).stderr(Stdio::inherit()).output().unwrap();
        assert!(output.status.success(), "{sql}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Runs SQL in a background session.
    pub(crate) fn session(&self, sql: &str) -> Child {
        self.psql(sql).stdout(Stdio::null()).spawn().unwrap()
    }

    pub(crate) fn psql(&self, sql: &str) -> Command {
        let mut psql = Command::new(format!("{BIN}/psql"));
        psql.args(["-X", "-q", "-A", "-t", "-h"]).arg(self.root.join("run"));
        psql.args(["-p", &self.port.to_string(), "-U", "postgres", "-c", sql]);
        psql
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(child) = self.runner.child.lock().unwrap().as_mut() {
            let _ = kill_process(Pid::from_child(child), Signal::QUIT);
            drop(child.wait());
        }
        drop(fs::remove_dir_all(&self.root));
    }
}

/// A proxy to `source` that silently stops forwarding replies after `bytes_max` bytes on each connection.
pub(crate) fn stalling_proxy(source: &Node, bytes_max: u64) -> Upstream {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let source = source.port;
    std::thread::spawn(move || {
        for near in listener.incoming() {
            let mut near = near.unwrap();
            let mut far = TcpStream::connect(("127.0.0.1", source)).unwrap();
            let mut there = near.try_clone().unwrap();
            let mut back = far.try_clone().unwrap();
            std::thread::spawn(move || {
                drop(std::io::copy(&mut there, &mut far));
                drop(far.shutdown(Shutdown::Both));
            });
            std::thread::spawn(move || {
                if std::io::copy(&mut (&mut back).take(bytes_max), &mut near)
                    .is_ok_and(|done| done < bytes_max)
                {
                    drop(near.shutdown(Shutdown::Both));
                }
                // At the byte limit the client sees a stall, because the thread for the other direction keeps
                // both sockets open.
            });
        }
    });
    Upstream { host: "127.0.0.1".into(), port }
}

/// The node's server process with this `backend_type`.
pub(crate) fn process(node: &Node, kind: &str) -> Pid {
    let pid = node.query(&format!("SELECT pid FROM pg_stat_activity WHERE backend_type = '{kind}'"));
    Pid::from_raw(pid.parse().unwrap()).unwrap()
}

pub(crate) async fn primary(name: &str) -> Node {
    start_new_primary(Node::new(name)).await
}

pub(crate) async fn start_new_primary(node: Node) -> Node {
    assert_eq!(node.postgres.inspect(soon()).await.unwrap(), DataDirState::Absent);
    node.postgres.initdb(&json!({"copy": 1}), soon()).await.unwrap();
    assert_eq!(node.inspected().await.position.timeline, 1);
    node.postgres.start_primary(&node.runner, soon()).await.unwrap();
    node.postgres.prepare_roles(soon()).await.unwrap();
    node.postgres.prepare_roles(soon()).await.unwrap();
    node
}

pub(crate) async fn standby(name: &str, source: &Node) -> Node {
    join_as_standby(Node::new(name), source, &TimelineHistory::new()).await
}

pub(crate) async fn join_as_standby(node: Node, source: &Node, history: &TimelineHistory) -> Node {
    node.postgres.clone_from(&source.upstream(), &json!({"copy": 2}), soon()).await.unwrap();
    node.postgres.start_standby(&node.runner, soon()).await.unwrap();
    node.postgres.follow(&source.upstream(), history, soon()).await.unwrap();
    node.wait_for_wal(source.position().await).await;
    node
}

pub(crate) fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}
