//! Measures the CPU time of idle agents.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::time::Timespec;

use super::results::Sample;
use super::stage::Stage;
use crate::bench::load;
use crate::cluster::Cluster;
use crate::network::{Host, NODES};
use crate::system::processes::{self, Target};

/// The length of one sample. It is a multiple of the usual intervals of both systems.
const WINDOW: Duration = Duration::from_secs(20);

/// The figures of a sample besides its value, which is the agents' mean.
pub(crate) const DETAILS: [&str; 5] =
    ["agent on the primary", "agent on a standby", "monitoring backends", "rest of PostgreSQL", "etcd"];

/// A kind of process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Consumer {
    /// The agent, its guard, and their children other than PostgreSQL.
    Agent,
    /// The backends of the agent's sessions.
    Monitoring,
    Postgres,
    Etcd,
}

/// The CPU time that a process has used so far.
struct Used {
    host: Host,
    consumer: Consumer,
    seconds: f64,
}

/// A measurement of the hosts' CPU time that has begun.
pub(super) struct Meter {
    started: Instant,
    before: Vec<Used>,
}

/// The result of a [`Meter`].
pub(super) struct Usage {
    seconds: f64,
    before: Vec<Used>,
    after: Vec<Used>,
}

impl Meter {
    pub(super) fn start(cluster: &Cluster) -> Result<Meter> {
        Ok(Meter { started: Instant::now(), before: usage(cluster)? })
    }

    pub(super) fn finish(self, cluster: &Cluster) -> Result<Usage> {
        let seconds = self.started.elapsed().as_secs_f64();
        Ok(Usage { seconds, before: self.before, after: usage(cluster)? })
    }
}

impl Usage {
    /// The mean of `hosts`, in percent of one core.
    pub(super) fn percent(&self, hosts: &[Host], consumer: Consumer) -> f64 {
        let total = |all: &[Used]| -> f64 {
            let selected = all.iter().filter(|used| hosts.contains(&used.host) && used.consumer == consumer);
            selected.map(|used| used.seconds).sum()
        };
        let used = (total(&self.after) - total(&self.before)).max(0.0);
        100.0 * used / self.seconds / hosts.len() as f64
    }
}

/// Takes one sample, in percent of one core per host. `must_settle` first waits for the cluster to settle.
pub(super) fn measure(stage: &Stage, must_settle: bool) -> Result<Sample> {
    let cluster = stage.cluster;
    let primary =
        if must_settle { stage.prepare(|_| Ok(None::<()>))?.0 } else { load::quorum_primary(cluster)? };
    // The agents and backends finish handling the health checks.
    std::thread::sleep(Duration::from_millis(200));
    let meter = Meter::start(cluster)?;
    std::thread::sleep(WINDOW.saturating_sub(meter.started.elapsed()));
    let usage = meter.finish(cluster)?;
    let details = vec![
        usage.percent(&[primary], Consumer::Agent),
        usage.percent(&primary.others(), Consumer::Agent),
        usage.percent(&NODES, Consumer::Monitoring),
        usage.percent(&NODES, Consumer::Postgres),
        usage.percent(&NODES, Consumer::Etcd),
    ];
    Ok(Sample {
        value: usage.percent(&NODES, Consumer::Agent),
        details: super::results::named(&DETAILS, details),
        note: format!("primary {primary}"),
        ..Sample::default()
    })
}

fn usage(cluster: &Cluster) -> Result<Vec<Used>> {
    let mut usage = Vec::new();
    for host in NODES {
        let init = cluster.node(host).read("init.pid");
        let init: i32 = init.parse().context("init.pid")?;
        for process in processes::of_host(init).into_iter().filter(|process| process.pid != init) {
            let title = fs::read_to_string(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
            let consumer = match process.target {
                None | Some(Target::Agent | Target::Guard) => Consumer::Agent,
                Some(Target::Etcd) => Consumer::Etcd,
                Some(Target::Backends) if title.contains("[local]") => Consumer::Monitoring,
                Some(_) => Consumer::Postgres,
            };
            usage.extend(cpu_time(process.pid).map(|seconds| Used { host, consumer, seconds }));
        }
    }
    Ok(usage)
}

unsafe extern "C" {
    fn clock_getcpuclockid(pid: i32, clock: *mut i32) -> i32;
    fn clock_gettime(clock: i32, time: *mut Timespec) -> i32;
}

/// The seconds used by a process and by the children that it has reaped; `None` if it has exited.
///
/// The process's CPU clock counts nanoseconds like `schedstat`, but also covers threads that have exited. The kernel
/// reports reaped children only in clock ticks.
fn cpu_time(pid: i32) -> Option<f64> {
    let (mut clock, mut time) = (0, Timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: both functions only write to the variable that they are given, and `Timespec` is at least as large as
    // the C library's.
    if unsafe { clock_getcpuclockid(pid, &raw mut clock) != 0 || clock_gettime(clock, &raw mut time) != 0 } {
        return None;
    }
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The fields `cutime` and `cstime` of proc_pid_stat(5).
    let ticks: f64 = stat.rsplit_once(") ")?.1.split(' ').skip(13).take(2).flat_map(str::parse::<f64>).sum();
    Some(
        time.tv_sec as f64
            + time.tv_nsec as f64 / 1e9
            + ticks / rustix::param::clock_ticks_per_second() as f64,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_threads_that_have_exited() {
        let own = || cpu_time(std::process::id() as i32).expect("this process exists");
        let before = own();
        let spin = || {
            while rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).tv_nsec < 20_000_000 {}
        };
        std::thread::spawn(spin).join().expect("the thread ends");
        assert!(own() - before >= 0.019);
    }
}
