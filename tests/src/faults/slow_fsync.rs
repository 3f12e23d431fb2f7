//! Simulates a slow disk under etcd, by delaying its fsync calls with strace.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::lab::Lab;
use crate::system::command::ChildGuard;

/// Delays the fsync calls of the lab's etcd processes until it is dropped.
pub(super) struct SlowFsync {
    delay: Duration,
    /// The tracer of each etcd process, by PID.
    tracers: BTreeMap<i32, ChildGuard>,
}

impl SlowFsync {
    pub(super) fn new(delay: Duration) -> SlowFsync {
        SlowFsync { delay, tracers: BTreeMap::new() }
    }

    /// Attaches to the etcd processes that have started since the last call.
    pub(super) fn attach(&mut self, lab: &Lab) -> Result<()> {
        for pid in lab.status()?.hosts.iter().filter_map(|host| host.etcd) {
            if self.tracers.contains_key(&pid) {
                continue;
            }
            let tracer = Command::new("strace")
                .args(["--follow-forks", "--quiet=all", "--output=/dev/null", "--trace=fsync,fdatasync"])
                .arg(format!("--inject=fsync,fdatasync:delay_exit={}", self.delay.as_micros()))
                .arg(format!("--attach={pid}"))
                .stdin(Stdio::null())
                .spawn()
                .context("run strace")?;
            self.tracers.insert(pid, ChildGuard(tracer));
        }
        Ok(())
    }
}
