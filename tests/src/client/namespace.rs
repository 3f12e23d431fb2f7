//! Runs asynchronous clients inside a host's network namespace.

use std::path::PathBuf;
use std::thread::JoinHandle;

use anyhow::{Context, Result};

use crate::network::enter;

/// Runs a future on a new thread in a network namespace.
pub(crate) fn in_namespace<F, Work, T>(namespace: PathBuf, work: F) -> Result<JoinHandle<T>>
where
    F: FnOnce() -> Work + Send + 'static,
    Work: Future<Output = T>,
    T: Send + 'static,
{
    // Only the new thread enters the namespace. This fails only if the lab has just shut down.
    let run = move || {
        enter(&namespace).expect("enter a host of the lab");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(work())
    };
    std::thread::Builder::new().name("client".into()).spawn(run).context("start a client's thread")
}
