//! Clients that observe a cluster from outside: writers, readers and a poller of the agents' REST API.
//!
//! All [`Clients`] of a run record into one [`History`]. There are two kinds of writers. The multi-host
//! writer behaves like libpq with several hosts and `target_session_attrs=read-write`. A pinned writer runs
//! on each node and writes only to that node, whatever its role; only a pinned writer can detect a second
//! primary on a partitioned host. A reader on each node checks which rows the node returns while it is a
//! primary.

pub mod browser;
mod control;
mod etcd;
mod history;
pub mod http;
mod multi_host;
mod namespace;
mod pinned;
mod poller;
mod reader;
mod session;
mod status;

use std::collections::HashSet;
use std::fs::File;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use anyhow::{Context, Result};

use crate::lab::Lab;
use crate::network::{CLIENT, Host, NODES};
use crate::system::paths;
use crate::system::time::Timestamp;

pub use etcd::Etcd;
use history::Shared;
pub use history::{Ack, History, Reads, Writer};
pub use http::REST_PORT;
pub(crate) use namespace::in_namespace;
pub use session::Missing;
pub(crate) use session::first_column;
pub use status::{ClusterView, NodeStatus, Sample};

/// All clients of a run. Each runs on its own thread, in the network namespace of its host.
#[derive(Debug)]
pub struct Clients {
    shared: Arc<Shared>,
    first_id: i64,
    namespace: PathBuf,
    threads: Vec<JoinHandle<()>>,
}

impl Clients {
    /// Starts all clients.
    pub fn start(lab: &Lab) -> Result<Clients> {
        let first_id = Timestamp::now().0;
        let shared = Arc::new(Shared {
            history: Mutex::default(),
            stop: AtomicBool::new(false),
            next_id: AtomicI64::new(first_id),
        });
        let namespace = lab.namespace(CLIENT)?;
        let mut threads = Vec::new();
        let path = paths::lab_dir(&lab.name).join("stall-probe");
        let file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
        let same = shared.clone();
        threads.push(std::thread::spawn(move || control::run(file, same)));
        let same = shared.clone();
        threads.push(in_namespace(namespace.clone(), move || multi_host::run(same))?);
        let (http, same) = (http::Http::new(lab), shared.clone());
        threads.push(in_namespace(namespace.clone(), move || poller::run(http, same))?);
        for host in NODES {
            let same = shared.clone();
            threads.push(in_namespace(lab.namespace(host)?, move || pinned::run(host, same))?);
            let same = shared.clone();
            threads.push(in_namespace(lab.namespace(host)?, move || reader::run(host, same))?);
        }
        Ok(Clients { shared, first_id, namespace, threads })
    }

    /// Calls `read` with the history recorded so far, under its lock.
    pub fn with_history<T>(&self, read: impl FnOnce(&History) -> T) -> T {
        read(&self.shared.history.lock().expect("the history lock"))
    }

    /// The latest status of each node.
    pub fn nodes(&self) -> ClusterView {
        self.with_history(|history| ClusterView::of(&history.samples, Timestamp::now()))
    }

    /// A read-only handle for a thread that displays progress.
    pub(crate) fn viewer(&self) -> Viewer {
        Viewer(self.shared.clone())
    }

    /// Runs a statement on one node and returns the first column of each row as text.
    pub fn query(&self, host: Host, statement: &str) -> Result<Vec<String>> {
        session::query(self.namespace.clone(), host, statement.to_owned())
    }

    /// The rows acknowledged so far that the current primary does not have.
    pub fn missing(&self) -> Result<Missing> {
        let ids = self.with_history(|history| history.acks.iter().map(|ack| ack.id).collect());
        session::missing_rows(self.namespace.clone(), self.first_id, ids)
    }

    /// Stops all clients. Returns the history and the acknowledged rows that the primary does not have; the
    /// latter is an error if there is no primary.
    pub fn finish(mut self) -> Result<(History, Result<Missing>)> {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().ok().context("a client panicked")?;
        }
        let mut history = std::mem::take(&mut *self.shared.history.lock().expect("the history lock"));
        let (namespace, first) = (self.namespace.clone(), self.first_id);
        let acked: HashSet<i64> = history.acks.iter().map(|ack| ack.id).collect();
        let ids = acked.union(&history.read).copied().collect();
        let missing = session::missing_rows(namespace, first, ids).map(|mut missing| {
            history.reads.read_then_lost = missing.intersection(&history.read).count();
            missing.retain(|id| acked.contains(id));
            missing
        });
        Ok((history, missing))
    }
}

/// Read-only access to the clients' history.
#[derive(Clone, Debug)]
pub struct Viewer(Arc<Shared>);

impl Viewer {
    /// The latest node statuses and the multi-host writer's last acknowledgement; `None` once the clients
    /// have stopped.
    pub fn view(&self) -> Option<(ClusterView, Option<Ack>)> {
        if self.0.stopped() {
            return None;
        }
        let history = self.0.history.lock().expect("the history lock");
        let last = history.acks.iter().rev().take(1_000).find(|ack| ack.writer == Writer::MultiHost);
        Some((ClusterView::of(&history.samples, Timestamp::now()), last.copied()))
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}
