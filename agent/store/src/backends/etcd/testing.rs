//! A real etcd for the tests of this crate and of those above it.

#[path = "../../../../testing/ports.rs"]
mod ports;

pub(crate) use ports::reserve_port;

use super::client::{ATTEMPT_TIMEOUT, EtcdClient};
use crate::StoreClient;
use crate::paths::Paths;
use primacy_etcd::{Client, Config, Instant, Keys};
use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::Child;
use std::time::Duration;
use tempfile::TempDir;

/// The prefix of the test cluster's keys.
const PREFIX: &str = "/s/c/";

/// The time allowed for a start on a loaded machine.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// An etcd process on a free loopback port. Dropping it stops the process and deletes its data.
pub struct TestStore {
    child: Child,
    pub(super) dir: TempDir,
    pub(super) address: SocketAddr,
}

impl TestStore {
    /// Starts etcd and waits until it answers.
    pub async fn start() -> TestStore {
        TestStore::start_with(&[]).await
    }

    pub(super) async fn start_with(options: &[&str]) -> TestStore {
        let [store] = TestStore::start_members(options).await;
        store
    }

    /// Starts the members of one cluster, and waits until each answers.
    pub(super) async fn start_members<const N: usize>(options: &[&str]) -> [TestStore; N] {
        let peer_urls = [(); N].map(|()| format!("http://127.0.0.1:{}", reserve_port()));
        let cluster: Vec<_> = peer_urls.iter().enumerate().map(|(n, url)| format!("m{n}={url}")).collect();
        let mut members = std::array::from_fn(|n| {
            let address = SocketAddr::from(([127, 0, 0, 1], reserve_port()));
            let dir = TempDir::with_prefix("primacy-store-").expect("a directory");
            let log = File::create(dir.path().join("log")).expect("a log");
            let client_url = format!("http://{address}");
            let peer_url = &peer_urls[n];
            let child = primacy_os::command("etcd")
                .args(["--name", &format!("m{n}"), "--data-dir"])
                .arg(dir.path().join("data"))
                .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
                .args(["--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url])
                .args(["--initial-cluster", &cluster.join(","), "--unsafe-no-fsync"])
                .args(options)
                .stdout(log.try_clone().expect("the log"))
                .stderr(log)
                .spawn()
                .expect("etcd starts");
            TestStore { child, dir, address }
        });
        for member in &mut members {
            member.wait_until_ready().await;
        }
        members
    }

    async fn wait_until_ready(&mut self) {
        let client = self.raw();
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        while let Err(error) = client.read(Keys::one("x"), Instant::now() + Duration::from_secs(1)).await {
            let log = || fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            if let Ok(Some(status)) = self.child.try_wait() {
                panic!("etcd has ended with {status}:\n{}", log());
            }
            assert!(Instant::now() < deadline, "etcd does not answer: {error}\n{}", log());
        }
    }

    /// A client with a new connection.
    pub fn client(&self) -> StoreClient {
        client_with(self.config()).into()
    }

    pub fn raw(&self) -> Client {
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[tokio::test]
    #[should_panic(expected = "no-such-option")]
    async fn a_failed_start_shows_the_output_of_etcd() {
        TestStore::start_with(&["--no-such-option"]).await;
    }

    #[test]
    fn a_port_without_a_server_stays_reserved() {
        assert_eq!((0..20).map(|_| reserve_port()).collect::<BTreeSet<_>>().len(), 20);
    }
}
