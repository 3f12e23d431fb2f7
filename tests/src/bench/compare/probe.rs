//! The client that measures outages.
//!
//! It has one task per host, so a host that drops packets delays nothing. A task waits on a standby until recovery ends,
//! which is much cheaper than reconnecting all the time. It then writes through a new session, as an application with
//! `target_session_attrs=read-write` would.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_postgres::{Client, Error, SimpleQueryMessage};

use crate::bench::load::{ROLE, connect};
use crate::client::in_namespace;
use crate::cluster::Cluster;
use crate::network::{Host, NODES};
use crate::system::time::Timestamp;

/// The pause between two writes, polls or connection attempts.
const INTERVAL: Duration = Duration::from_millis(3);

/// The pause after the server has rejected a connection. Each rejection costs it a process.
const REJECTED_INTERVAL: Duration = Duration::from_millis(8);

/// An acknowledged row.
#[derive(Clone, Copy, Debug)]
pub(super) struct Commit {
    /// The row's key.
    pub id: i64,
    /// The server that acknowledged it.
    pub host: Host,
    /// The time at which its session was established.
    pub connected: Timestamp,
    /// The time of the acknowledgement.
    pub at: Timestamp,
}

struct Shared {
    next_id: AtomicI64,
    commits: Mutex<Vec<Commit>>,
}

/// A running probe. Dropping it stops it.
pub(super) struct Probe {
    shared: Arc<Shared>,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Probe {
    /// Creates the probe's table.
    pub(crate) fn create_table(cluster: &Cluster, primary: Host) -> Result<()> {
        cluster
            .node(primary)
            .query(&format!("SET ROLE {ROLE}; CREATE TABLE probe (id bigint PRIMARY KEY)"))
            .map(drop)
    }

    /// Starts writing to any host that accepts writes.
    pub(super) fn start(cluster: &Cluster) -> Result<Probe> {
        let shared =
            Arc::new(Shared { next_id: AtomicI64::new(Timestamp::now().0), commits: Mutex::default() });
        let ((stop, stopped), same) = (oneshot::channel(), shared.clone());
        let thread = in_namespace(cluster.etcd().namespace.clone(), move || async move {
            for host in NODES {
                tokio::spawn(follow(host, same.clone()));
            }
            let _ = stopped.await;
        })?;
        Ok(Probe { shared, stop, thread })
    }

    /// The latest acknowledged row.
    pub(super) fn latest(&self) -> Option<Commit> {
        self.shared.commits.lock().expect("the commits lock").last().copied()
    }

    /// Stops, and returns all acknowledged rows in order.
    pub(super) fn finish(self) -> Result<Vec<Commit>> {
        drop(self.stop);
        self.thread.join().ok().context("the probe panicked")?;
        Ok(std::mem::take(&mut self.shared.commits.lock().expect("the commits lock")))
    }
}

/// The number of acknowledged rows that `primary` lacks.
pub(crate) fn count_lost(cluster: &Cluster, primary: Host, commits: &[Commit]) -> Result<u64> {
    let ids: Vec<String> = commits.iter().map(|commit| commit.id.to_string()).collect();
    let missing = format!("SELECT unnest('{{{}}}'::bigint[]) EXCEPT SELECT id FROM probe", ids.join(","));
    Ok(cluster.node(primary).query(&missing)?.len() as u64)
}

async fn follow(host: Host, shared: Arc<Shared>) {
    loop {
        match connect(host, ROLE).await {
            Ok(client) => {
                if use_session(host, client, &shared).await.is_err() {
                    sleep(INTERVAL).await;
                }
            }
            Err(error) if error.as_db_error().is_some() => sleep(REJECTED_INTERVAL).await,
            Err(_) => sleep(INTERVAL).await,
        }
    }
}

/// Writes until the session fails. On a standby, returns when recovery has ended.
async fn use_session(host: Host, client: Client, shared: &Shared) -> Result<(), Error> {
    let connected = Timestamp::now();
    if is_in_recovery(&client).await? {
        // Primacy would take an application's session for a reader, whose cache warming must not displace.
        drop(client);
        let client = connect(host, "postgres").await?;
        while is_in_recovery(&client).await? {
            sleep(INTERVAL).await;
        }
        return Ok(());
    }
    loop {
        let id = shared.next_id.fetch_add(1, Ordering::Relaxed);
        client.batch_execute(&format!("INSERT INTO probe VALUES ({id})")).await?;
        let commit = Commit { id, host, connected, at: Timestamp::now() };
        shared.commits.lock().expect("the commits lock").push(commit);
        sleep(INTERVAL).await;
    }
}

async fn is_in_recovery(client: &Client) -> Result<bool, Error> {
    let messages = client.simple_query("SELECT WHERE pg_is_in_recovery()").await?;
    Ok(messages.iter().any(|message| matches!(message, SimpleQueryMessage::Row(_))))
}
