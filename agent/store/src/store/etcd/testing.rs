//! A real single-member etcd for the tests of this crate and of those above it.

use super::client::{ATTEMPT_TIMEOUT, EtcdClient};
use crate::store::StoreClient;
use crate::store::paths::Paths;
use primacy_etcd::{Client, Config, Instant, Keys};
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The prefix of the test cluster's keys.
const PREFIX: &str = "/s/c/";

/// An etcd process on a free loopback port. Dropping it stops the process and deletes its data.
pub struct TestStore {
    child: Child,
    pub(super) dir: PathBuf,
    pub(super) address: SocketAddr,
}

impl TestStore {
    /// Starts etcd and waits until it answers.
    pub async fn start() -> TestStore {
        TestStore::start_with(&[]).await
    }

    pub(super) async fn start_with(options: &[&str]) -> TestStore {
        let (address, peer) = (free_address(), free_address());
        let dir =
            std::env::temp_dir().join(format!("primacy-store-{}-{}", std::process::id(), address.port()));
        let (client_url, peer_url) = (format!("http://{address}"), format!("http://{peer}"));
        let child = Command::new("etcd")
            .args(["--name", "one", "--data-dir"])
            .arg(&dir)
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url])
            .args(["--initial-cluster", &format!("one={peer_url}"), "--unsafe-no-fsync"])
            .args(options)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("etcd starts");
        let store = TestStore { child, dir, address };
        let deadline = Instant::now() + Duration::from_secs(10);
        store.raw().read(Keys::one("x"), deadline).await.expect("etcd answers");
        store
    }

    /// A client with a new connection.
    pub fn client(&self) -> StoreClient {
        client_with(self.config()).into()
    }

    pub(in crate::store) fn raw(&self) -> Client {
        client_with(self.config()).etcd
    }

    pub(super) fn config(&self) -> Config {
        Config { try_timeout: ATTEMPT_TIMEOUT, ..Config::new([self.address.to_string()]) }
    }
}

impl Drop for TestStore {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

impl StoreClient {
    /// A client for a loopback port on which no store listens.
    pub fn unreachable() -> StoreClient {
        client_with(Config::new(["127.0.0.1:1"])).into()
    }
}

/// A client for the test cluster with fixed timeouts.
pub(super) fn client_with(config: Config) -> EtcdClient {
    let etcd = Client::new(config).expect("valid endpoints");
    EtcdClient { etcd, paths: Paths { prefix: PREFIX.to_owned() } }
}

fn free_address() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a free port")
}
