//! Finds and kills all processes of a PostgreSQL instance, and no others.
//!
//! A process belongs to the instance if it is in the instance's cgroup, if it is a `postgres` whose working
//! directory is the data directory (true of all PostgreSQL processes), or if it descends from such a process.
//! In the guard, the guard's own children belong to it too: the guard starts only PostgreSQL and is the
//! subreaper of PostgreSQL's orphans.
//!
//! The kernel reuses PIDs. Each process is therefore pinned with a pidfd and identified again before it is
//! signalled (hazards A25, L16).
//!
//! All processes are stopped before any is killed. An exiting backend needs milliseconds of CPU time to unmap
//! shared buffers, so the first ones killed would otherwise delay the signals for the rest.

use crate::cgroup::Group;
use crate::priority::{Priority, run_when_idle};
use crate::proc::{Proc, Stat, is_hidden, is_postgres_name};
use crate::tracer::Tracer;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of scans for processes that were forked while others were being stopped.
const SCANS_MAX: usize = 16;

/// The error of a kill after which processes remain.
pub(crate) const STILL_EXITING: &str = "some PostgreSQL processes have not exited yet";

/// The operating system processes of one PostgreSQL instance.
#[derive(Clone, Debug)]
pub struct Instance {
    data_dir: PathBuf,
    group: Option<Arc<Group>>,
    /// A process whose descendants all belong to the instance.
    parent: Option<i32>,
    proc: Arc<Proc>,
}

/// The result of one scan for the instance's processes.
#[derive(Default)]
pub(crate) struct Scan {
    left: Vec<(i32, Stat)>,
    /// A read error during the scan. If set, `left` may be incomplete.
    error: Option<io::Error>,
}

impl Scan {
    /// Whether every process of the instance was found.
    pub(crate) fn is_complete(&self) -> bool {
        self.error.is_none()
    }

    /// The number of processes that were found.
    pub(crate) fn count(&self) -> usize {
        self.left.len()
    }

    /// Keeps the processes off one of the calling thread's CPUs.
    pub(crate) fn leave_one_cpu(&self) {
        for (pid, _) in &self.left {
            primacy_os::leave_one_cpu(*pid);
        }
    }

    fn record<T>(&mut self, outcome: io::Result<T>) -> Option<T> {
        outcome.map_err(|error| self.error = Some(error)).ok()
    }

    /// Like `record`, for a read about an arbitrary process. Permission errors are ignored: they concern other
    /// users' processes.
    fn record_unless_hidden<T>(&mut self, outcome: io::Result<Option<T>>) -> Option<T> {
        match outcome {
            Err(error) if is_hidden(&error) => None,
            other => self.record(other).flatten(),
        }
    }

    /// The reason why the instance cannot be considered gone; `None` if no process remains.
    fn remains(&self) -> Option<String> {
        match &self.error {
            Some(error) => Some(format!("cannot determine which PostgreSQL processes remain: {error}")),
            None if self.left.is_empty() => None,
            None => Some(STILL_EXITING.to_owned()),
        }
    }
}

impl Instance {
    /// The instance that uses this data directory and, if it has one, this cgroup.
    pub fn new(data_dir: &Path, group: Option<Arc<Group>>, proc: Arc<Proc>) -> Instance {
        let data_dir = fs::canonicalize(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        Instance { data_dir, group, parent: None, proc }
    }

    /// Also counts every descendant of the calling process as part of the instance.
    ///
    /// The caller must have no other children, and only the thread that kills may reap them.
    #[must_use]
    pub(crate) fn with_own_descendants(self) -> Instance {
        Instance { parent: Some(own_pid()), ..self }
    }

    /// The same instance, limited to the parent's descendants and the cgroup's members. Processes are no
    /// longer matched by their working directory.
    #[must_use]
    pub(crate) fn without_directory_match(&self) -> Instance {
        Instance { data_dir: PathBuf::new(), ..self.clone() }
    }

    /// A pidfd for the postmaster named in `postmaster.pid`, even if the guard did not start it.
    pub(crate) fn postmaster(&self) -> Option<OwnedFd> {
        let text = fs::read_to_string(self.data_dir.join("postmaster.pid")).ok()?;
        let pid = text.lines().next()?.trim().parse::<i32>().ok().filter(|pid| *pid > 1)?;
        // Open the pidfd first and identify the process afterwards, so that a reused PID cannot be mistaken
        // for it.
        let handle = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
        self.is_postgres(pid).ok().flatten().map(|()| handle)
    }

    /// The PIDs of the instance's known processes. Zombies and killed commands that hang are omitted, because they no longer run any code.
    pub fn processes(&self) -> Vec<i32> {
        self.scan().left.into_iter().map(|(pid, _)| pid).collect()
    }

    fn scan(&self) -> Scan {
        let mut scan = Scan::default();
        let mut all = BTreeMap::new();
        for pid in scan.record(self.proc.pids()).unwrap_or_default() {
            all.extend(scan.record_unless_hidden(self.proc.stat(pid)).map(|stat| (pid, stat)));
        }
        let members =
            self.group.as_ref().and_then(|group| scan.record(group.processes())).unwrap_or_default();
        // Add the cgroup members that were started after /proc was listed.
        let late: Vec<i32> = members.iter().copied().filter(|pid| !all.contains_key(pid)).collect();
        for pid in late {
            all.extend(scan.record(self.proc.stat(pid)).flatten().map(|stat| (pid, stat)));
        }
        let mut children = BTreeMap::<i32, Vec<i32>>::new();
        all.iter().for_each(|(pid, stat)| children.entry(stat.parent).or_default().push(*pid));
        let mut ours = BTreeSet::new();
        for root in members.into_iter().chain(self.parent) {
            add_tree(&mut ours, &children, root);
        }
        for pid in all.keys() {
            if !ours.contains(pid) && scan.record_unless_hidden(self.is_postgres(*pid)).is_some() {
                add_tree(&mut ours, &children, *pid);
            }
        }
        let known = ours.into_iter().filter_map(|pid| Some((pid, *all.get(&pid)?)));
        let has_ended = |stat: &Stat| stat.zombie || stat.is_stuck_command();
        scan.left = known.filter(|(pid, stat)| !has_ended(stat) && *pid != own_pid()).collect();
        scan
    }

    /// Whether any process remains. Also true if the scan was incomplete.
    pub fn any_left(&self) -> bool {
        self.remains().is_some()
    }

    /// Whether processes remain, but only ones whose memory the kernel is freeing. They cannot change a file, but a new server
    /// cannot start yet. Such processes get the lowest priority, so that they do not delay the exit of the others.
    pub fn is_exiting(&self) -> bool {
        let all_exit = || {
            let scan = self.scan();
            let exiting = scan.left.iter().filter(|(_, stat)| stat.exiting);
            let count = exiting.inspect(|(pid, _)| run_when_idle(*pid)).count();
            scan.is_complete() && count > 0 && count == scan.count()
        };
        // The second scan finds a process that was forked during the first.
        self.postmaster().is_none() && (0..2).all(|_| all_exit())
    }

    fn remains(&self) -> Option<String> {
        self.proc.release_reserve();
        let scan = self.scan();
        self.proc.refill_reserve();
        scan.remains()
    }

    /// Kills all processes, repeating until none remains or `timeout` has elapsed.
    ///
    /// A process in uninterruptible sleep runs no more of its own code after SIGKILL, but it stays listed, so
    /// this function may fail for a while.
    ///
    /// # Errors
    /// Fails if a process remains or the scan was incomplete. The caller should retry.
    pub fn kill(&self, timeout: Duration) -> Result<(), String> {
        let until = crate::clock::now_us() + u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX);
        loop {
            let signalled = self.fence();
            let Some(reason) = signalled.err().or_else(|| self.remains()) else { return Ok(()) };
            if crate::clock::now_us() >= until {
                return Err(reason);
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Sends SIGKILL to every process without waiting for them to exit. After that, none of them can commit.
    ///
    /// # Errors
    /// Fails if some processes may have been missed.
    pub fn fence(&self) -> Result<(), String> {
        let priority = Priority::current();
        // Fencing also works at normal priority, only more slowly under load.
        let _ = priority.raise();
        let outcome = self.kill_suspended(self.suspend());
        let _ = priority.apply();
        outcome
    }

    /// Stops every process, by the quickest means first, until a scan finds no new one. A process with a pending signal cannot fork.
    pub(crate) fn suspend(&self) -> Scan {
        self.group.iter().for_each(|group| group.set_frozen(true));
        self.proc.release_reserve();
        let mut stopped = self.stop_backends();
        let mut scans = 0;
        loop {
            let mut scan = self.scan();
            let known = stopped.len();
            for (pid, stat) in &scan.left {
                if stopped.insert(*pid) {
                    let sent = self.signal(*pid, Signal::STOP, |now| now.started == stat.started);
                    scan.error = scan.error.take().or(sent.err());
                }
            }
            scans += 1;
            if scans == SCANS_MAX {
                scan.error = Some(io::Error::other("new processes keep appearing"));
            }
            if stopped.len() == known || !scan.is_complete() {
                return scan;
            }
        }
    }

    /// Like [`suspend`](Instance::suspend), but no SIGCONT can resume a process afterwards: each one is frozen or traced.
    pub(crate) fn hold(&self, tracer: &mut Tracer) -> io::Result<usize> {
        let mut scan = self.suspend();
        let mut held = BTreeSet::new();
        for _ in 0..SCANS_MAX {
            if let Some(error) = scan.error {
                return Err(error);
            }
            let frozen = self.group.as_ref().map_or(Ok(Vec::new()), |group| group.processes())?;
            let known = held.len();
            for (pid, _) in scan.left {
                if held.insert(pid) && !frozen.contains(&pid) {
                    self.trace(pid, tracer)?;
                }
            }
            if held.len() == known || tracer.is_idle() {
                self.proc.refill_reserve();
                return Ok(held.len());
            }
            // A SIGCONT may have let a process fork before it was traced.
            scan = self.scan();
        }
        Err(io::Error::other("new processes keep appearing"))
    }

    /// Traces all threads of a process.
    fn trace(&self, pid: i32, tracer: &mut Tracer) -> io::Result<()> {
        let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        let threads = tasks.filter_map(|task| task.file_name().to_str()?.parse().ok());
        for thread in [pid].into_iter().chain(threads) {
            if let Err(error) = tracer.hold(thread)
                && self.proc.stat(thread)?.is_some_and(|stat| !stat.zombie && !stat.exiting)
            {
                let reason =
                    format!("process {pid} is in no cgroup of the guard and cannot be traced: {error}");
                return Err(io::Error::other(reason));
            }
        }
        Ok(())
    }

    /// Undoes [`suspend`](Instance::suspend).
    pub(crate) fn resume(&self) {
        // Resume the backends last, and without verifying their identity again: once they run, the caller
        // gets little CPU time.
        let backends = self.backends();
        for (pid, stat) in self.scan().left.into_iter().filter(|(pid, _)| !backends.contains(pid)) {
            let _ = self.signal(pid, Signal::CONT, |now| now.started == stat.started);
        }
        self.proc.refill_reserve();
        for pid in backends.into_iter().filter_map(Pid::from_raw) {
            kill_process(pid, Signal::CONT).unwrap_or_default();
        }
        self.group.iter().for_each(|group| group.set_frozen(false));
    }

    /// Kills the processes that [`suspend`](Instance::suspend) has found.
    pub(crate) fn kill_suspended(&self, mut scan: Scan) -> Result<(), String> {
        self.group.iter().for_each(|group| group.kill());
        for (pid, stat) in std::mem::take(&mut scan.left) {
            scan.record(self.signal(pid, Signal::KILL, |now| now.started == stat.started));
        }
        self.kill_children();
        self.group.iter().for_each(|group| group.set_frozen(false));
        self.proc.refill_reserve();
        scan.remains().map_or(Ok(()), Err)
    }

    /// Kills the calling process's own children.
    ///
    /// This needs no pidfd, because a child's PID is not reused until the child is reaped. Their orphans
    /// become children in turn, so repeated calls kill the whole tree even when no descriptor can be opened.
    pub(crate) fn kill_children(&self) {
        if self.parent == Some(own_pid()) {
            let children = self.proc.own_children().unwrap_or_default();
            for pid in children.into_iter().filter_map(Pid::from_raw) {
                // The child may have exited already. The caller scans for survivors.
                kill_process(pid, Signal::KILL).unwrap_or_default();
            }
        }
    }

    /// Whether the calling process has children, and all are killed commands that hang in the kernel.
    pub(crate) fn has_only_stuck_children(&self) -> bool {
        let children = self.proc.own_children().unwrap_or_default();
        let is_stuck = |pid: &i32| matches!(self.proc.stat(*pid), Ok(Some(stat)) if stat.is_stuck_command());
        !children.is_empty() && children.iter().all(is_stuck)
    }

    /// The parent's children and grandchildren: the postmaster and its backends. Needs no scan of all processes.
    pub(crate) fn backends(&self) -> BTreeSet<i32> {
        let children = self.parent.into_iter().flat_map(|parent| self.children(parent));
        children.flat_map(|child| self.children(child).into_iter().chain([child])).collect()
    }

    fn children(&self, pid: i32) -> Vec<i32> {
        self.proc.children(pid).unwrap_or_default()
    }

    /// Stops the processes that can be found cheaply, and returns them.
    fn stop_backends(&self) -> BTreeSet<i32> {
        let stop = |pid: &i32| Pid::from_raw(*pid).is_some_and(|pid| kill_process(pid, Signal::STOP).is_ok());
        let children = self.parent.map(|parent| self.children(parent)).unwrap_or_default();
        let mut stopped: BTreeSet<i32> = children.into_iter().filter(stop).collect();
        // A stopped parent does not reap its children, so their PIDs are not reused.
        for child in stopped.clone() {
            stopped.extend(self.children(child).into_iter().rev().filter(stop));
        }
        if stopped.is_empty() {
            // Stop the highest PIDs first. They are usually the newest processes, which a guard that has died
            // may not have registered for its automatic kill.
            let is_postgres = |pid| matches!(self.is_postgres(pid), Ok(Some(())));
            let found =
                self.proc.pids().unwrap_or_default().into_iter().rev().filter(|pid| is_postgres(*pid));
            stopped
                .extend(found.filter(|pid| {
                    matches!(self.signal(*pid, Signal::STOP, |_| is_postgres(*pid)), Ok(true))
                }));
        }
        stopped
    }

    /// Signals process `pid` if `is_target` confirms its identity. Returns whether the signal was sent.
    fn signal(&self, pid: i32, signal: Signal, is_target: impl FnOnce(&Stat) -> bool) -> io::Result<bool> {
        let Some(target) = Pid::from_raw(pid) else { return Ok(false) };
        // Open the pidfd first and identify the process afterwards, so that a reused PID is never signalled.
        let handle = pidfd_open(target, PidfdFlags::empty());
        if !self.proc.stat(pid)?.is_some_and(|now| !now.zombie && is_target(&now)) {
            return Ok(false);
        }
        // This fails if the process has just exited, or if it runs as another user, which no backend does.
        Ok(pidfd_send_signal(&handle?, signal).is_ok())
    }

    /// Returns `Some` if the process is a `postgres` whose working directory is the data directory.
    fn is_postgres(&self, pid: i32) -> io::Result<Option<()>> {
        if self.proc.link(pid, "cwd")?.is_none_or(|cwd| cwd != self.data_dir) {
            return Ok(None);
        }
        Ok(match self.proc.link(pid, "exe")? {
            Some(program) => is_program(&program).then_some(()),
            // An exiting process loses its `exe` link before it detaches from shared memory, so fall back to
            // the process name.
            None => self.proc.stat(pid)?.filter(|stat| stat.named_postgres).map(drop),
        })
    }
}

fn add_tree(found: &mut BTreeSet<i32>, children: &BTreeMap<i32, Vec<i32>>, root: i32) {
    let mut pending = vec![root];
    while let Some(pid) = pending.pop() {
        if found.insert(pid) {
            pending.extend(children.get(&pid).into_iter().flatten());
        }
    }
}

fn is_program(exe: &Path) -> bool {
    // After a package upgrade, Linux appends "(deleted)" to the path of a running executable.
    exe.file_name()
        .is_some_and(|name| is_postgres_name(name.to_string_lossy().trim_end_matches(" (deleted)")))
}

fn own_pid() -> i32 {
    std::process::id().cast_signed()
}

#[cfg(test)]
mod tests {
    use super::{Instance, Signal};
    use crate::proc::Proc;
    use std::fs;
    use std::path::Path;
    use std::process::{Command, Stdio};
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    fn instance(data_dir: &Path) -> Instance {
        Instance::new(data_dir, None, Arc::new(Proc::open().unwrap()))
    }

    #[test]
    fn ignores_unrelated_process_in_data_directory() {
        let here = std::env::temp_dir().canonicalize().unwrap();
        let mut unrelated =
            Command::new("sleep").arg("60").current_dir(&here).stdout(Stdio::null()).spawn().unwrap();
        let instance = instance(&here);
        assert_eq!(instance.processes(), Vec::<i32>::new());
        assert_eq!(instance.kill(Duration::from_millis(50)), Ok(()));
        assert_eq!(unrelated.try_wait().unwrap(), None);
        unrelated.kill().unwrap();
        unrelated.wait().unwrap();
    }

    #[test]
    fn does_not_signal_reused_pid() {
        let mut unrelated = Command::new("sleep").arg("60").spawn().unwrap();
        let pid = unrelated.id().cast_signed();
        let instance = instance(Path::new("/nowhere"));
        let real = instance.proc.stat(pid).unwrap().unwrap();
        instance.signal(pid, Signal::KILL, |now| now.started == real.started - 1).unwrap();
        std::thread::sleep(Duration::from_millis(20));
        assert_eq!(unrelated.try_wait().unwrap(), None);
        instance.signal(pid, Signal::KILL, |now| now.started == real.started).unwrap();
        assert!(!unrelated.wait().unwrap().success());
    }

    #[test]
    fn kills_descendants_without_a_full_scan() {
        let script = "sleep 60 & sh -c 'sleep 60; :' & wait; exit 7";
        let mut parent = Command::new("sh").args(["-c", script]).spawn().unwrap();
        let top = parent.id().cast_signed();
        let instance = Instance { parent: Some(top), ..instance(Path::new("/nowhere")) };
        let children = |pid| instance.proc.children(pid).unwrap();
        let descendants = || -> Vec<i32> {
            children(top).into_iter().flat_map(|child| [vec![child], children(child)].concat()).collect()
        };
        let until = Instant::now() + Duration::from_secs(30);
        while descendants().len() < 3 {
            assert!(Instant::now() < until, "{:?}", descendants());
        }
        let descendants = descendants();
        assert_eq!(instance.stop_backends(), descendants.iter().copied().collect());
        let left = descendants.iter().map(|pid| (*pid, instance.proc.stat(*pid).unwrap().unwrap())).collect();
        instance.kill_suspended(super::Scan { left, error: None }).unwrap();
        assert_eq!(parent.wait().unwrap().code(), Some(7), "the parent itself must not be killed");
        let alive = |pid: &i32| instance.proc.stat(*pid).unwrap().is_some_and(|stat| !stat.zombie);
        // A killed process exits only when it is next scheduled.
        while descendants.iter().any(alive) {
            assert!(Instant::now() < until, "{descendants:?}");
        }
    }

    #[test]
    fn missing_data_directory_has_no_processes() {
        assert!(!instance(Path::new("/nowhere")).any_left());
    }

    /// Uses a fake `/proc` with an unreadable entry, as can happen when memory is short.
    #[test]
    fn unreadable_process_counts_as_running() {
        let dir = std::env::temp_dir().join(format!("primacy-proc-{}", std::process::id()));
        let stat = |pid: i32| dir.join(format!("{pid}/stat"));
        fs::create_dir_all(dir.join("77000001")).unwrap();
        let instance = Instance::new(Path::new("/nowhere"), None, Arc::new(Proc::at(&dir).unwrap()));
        assert!(!instance.any_left(), "an entry without a stat file is a process that has just exited");
        fs::create_dir_all(stat(77_000_002)).unwrap();
        assert!(instance.any_left());
        let refusal = instance.kill(Duration::ZERO).unwrap_err();
        assert!(refusal.contains("cannot determine"), "{refusal}");
        fs::remove_dir(stat(77_000_002)).unwrap();
        fs::write(stat(77_000_002), "rubbish").unwrap();
        assert!(instance.any_left(), "a malformed stat file does not prove that the process has exited");
        fs::remove_file(stat(77_000_002)).unwrap();
        assert!(!instance.any_left());
        fs::remove_dir_all(&dir).unwrap();
        assert!(instance.any_left(), "without a process list, processes may remain");
    }
}
