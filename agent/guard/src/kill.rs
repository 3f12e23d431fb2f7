//! Finds the processes of an instance and kills them: all of them, and nobody else.
//!
//! A process belongs to the instance if it is in the instance's cgroup, or is a `postgres` that works in its data
//! directory (PostgreSQL's processes all change into it), or descends from such a one. For the guard, its own children
//! belong to it, too: it starts nothing but PostgreSQL, and is given the orphans among PostgreSQL's descendants. The
//! kernel hands out process numbers again, so each is looked at once more through a pidfd before it is killed: that
//! can't come to mean another process (hazards A25, L16).
//!
//! All processes are stopped before any is killed. An exiting backend needs milliseconds of CPU time to unmap shared buffers, so
//! the first ones killed would otherwise delay the signals for the rest.

use crate::cgroup::Group;
use crate::priority::Priority;
use crate::proc::{Proc, Seen, is_hidden};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Bounds the scans for processes that were forked while others were being stopped.
const SCANS_MAX: usize = 16;

/// An instance, as seen from outside.
#[derive(Clone, Debug)]
pub struct Instance {
    data_dir: PathBuf,
    group: Option<Arc<Group>>,
    /// The process whose descendants all belong to it.
    parent: Option<i32>,
    proc: Arc<Proc>,
}

/// What is left of an instance, as far as it can be known.
#[derive(Default)]
pub(crate) struct Sight {
    left: Vec<(i32, Seen)>,
    /// Something could not be read: there may be more.
    blind: Option<io::Error>,
}

impl Sight {
    /// Whether every process of the instance was found.
    pub(crate) fn is_complete(&self) -> bool {
        self.blind.is_none()
    }

    fn note<T>(&mut self, outcome: io::Result<T>) -> Option<T> {
        outcome.map_err(|error| self.blind = Some(error)).ok()
    }

    /// Of any process, most of which are none of ours.
    fn note_any<T>(&mut self, outcome: io::Result<Option<T>>) -> Option<T> {
        match outcome {
            Err(error) if is_hidden(&error) => None,
            other => self.note(other).flatten(),
        }
    }

    /// Why it can't be said that nothing is left; none if nothing is.
    fn remains(&self) -> Option<String> {
        match &self.blind {
            Some(error) => Some(format!("there is no knowing which processes are left: {error}")),
            None if self.left.is_empty() => None,
            None => Some("some processes are not gone yet".to_owned()),
        }
    }
}

impl Instance {
    /// The instance that lives in this data directory, and in this cgroup if it has one.
    pub fn new(data_dir: &Path, group: Option<Arc<Group>>, proc: Arc<Proc>) -> Instance {
        let data_dir = fs::canonicalize(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        Instance { data_dir, group, parent: None, proc }
    }

    /// The same, for a process that has no children but the instance's: whatever descends from it belongs to it. Only
    /// the thread that kills may ask for the end of a child.
    #[must_use]
    pub fn below_me(self) -> Instance {
        Instance { parent: Some(own_pid()), ..self }
    }

    /// The same without those that only work in the data directory: what descends from the parent, and what is in the cgroup.
    #[must_use]
    pub(crate) fn family(&self) -> Instance {
        Instance { data_dir: PathBuf::new(), ..self.clone() }
    }

    /// The postmaster that works in the data directory, whoever has started it, by what it says there itself.
    pub(crate) fn postmaster(&self) -> Option<OwnedFd> {
        let text = fs::read_to_string(self.data_dir.join("postmaster.pid")).ok()?;
        let pid = text.lines().next()?.trim().parse::<i32>().ok().filter(|pid| *pid > 1)?;
        // The handle means whoever has the number now, for ever; then it is checked who that is.
        let handle = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
        self.is_postgres(pid).ok().flatten().map(|()| handle)
    }

    /// The processes that are known to be left, by number. Zombies are none: they run no code any more.
    pub fn processes(&self) -> Vec<i32> {
        self.look().left.into_iter().map(|(pid, _)| pid).collect()
    }

    fn look(&self) -> Sight {
        let mut sight = Sight::default();
        let mut all = BTreeMap::new();
        for pid in sight.note(self.proc.numbers()).unwrap_or_default() {
            all.extend(sight.note_any(self.proc.see(pid)).map(|seen| (pid, seen)));
        }
        let members = self.group.as_ref().and_then(|group| sight.note(group.processes())).unwrap_or_default();
        // These have started since the others were listed.
        let late: Vec<i32> = members.iter().copied().filter(|pid| !all.contains_key(pid)).collect();
        for pid in late {
            all.extend(sight.note(self.proc.see(pid)).flatten().map(|seen| (pid, seen)));
        }
        let mut children = BTreeMap::<i32, Vec<i32>>::new();
        all.iter().for_each(|(pid, seen)| children.entry(seen.parent).or_default().push(*pid));
        let mut ours = BTreeSet::new();
        for root in members.into_iter().chain(self.parent) {
            add_tree(&mut ours, &children, root);
        }
        for pid in all.keys() {
            if !ours.contains(pid) && sight.note_any(self.is_postgres(*pid)).is_some() {
                add_tree(&mut ours, &children, *pid);
            }
        }
        let known = ours.into_iter().filter_map(|pid| Some((pid, *all.get(&pid)?)));
        sight.left = known.filter(|(pid, seen)| !seen.zombie && *pid != own_pid()).collect();
        sight
    }

    /// Whether any process is left, or may be.
    pub fn any_left(&self) -> bool {
        self.remains().is_some()
    }

    fn remains(&self) -> Option<String> {
        self.proc.free_reserve();
        let sight = self.look();
        self.proc.keep_reserve();
        sight.remains()
    }

    /// Kills all processes, as often as it takes until none is left or `patience` is over.
    ///
    /// SIGKILL is enough even for a process in uninterruptible sleep: it runs no code of its own any more; but it is
    /// still listed, so this may fail for a while.
    ///
    /// # Errors
    /// If one is left, or that can't be known. Then it is to be tried again.
    pub fn kill(&self, patience: Duration) -> Result<(), String> {
        let until = crate::now_us() + u64::try_from(patience.as_micros()).unwrap_or(u64::MAX);
        loop {
            let signalled = self.fence();
            let Some(why) = signalled.err().or_else(|| self.remains()) else { return Ok(()) };
            if crate::now_us() >= until {
                return Err(why);
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Sends SIGKILL to every process without waiting for them to exit. After that none can commit.
    ///
    /// # Errors
    /// If some may have been missed.
    pub fn fence(&self) -> Result<(), String> {
        let priority = Priority::current();
        // Fencing works without it, only more slowly under load.
        let _ = priority.raise();
        let outcome = self.kill_suspended(self.suspend());
        let _ = priority.apply();
        outcome
    }

    /// Stops every process, by the quickest means first, until a scan finds no new one. A process with a pending signal cannot fork.
    pub(crate) fn suspend(&self) -> Sight {
        self.group.iter().for_each(|group| group.set_frozen(true));
        self.proc.free_reserve();
        let mut stopped = self.stop_backends();
        let mut scans = 0;
        loop {
            let (mut sight, known) = (self.look(), stopped.len());
            for (pid, seen) in &sight.left {
                if stopped.insert(*pid) {
                    let sent = self.signal(*pid, Signal::STOP, |now| now.started == seen.started);
                    sight.blind = sight.blind.take().or(sent.err());
                }
            }
            scans += 1;
            if scans == SCANS_MAX {
                sight.blind = Some(io::Error::other("new processes keep appearing"));
            }
            if stopped.len() == known || !sight.is_complete() {
                return sight;
            }
        }
    }

    /// Undoes [`suspend`](Instance::suspend).
    pub(crate) fn resume(&self) {
        // Backends come last and without a further check: once they run, the caller gets little CPU time.
        let backends = self.backends();
        for (pid, seen) in self.look().left.into_iter().filter(|(pid, _)| !backends.contains(pid)) {
            let _ = self.signal(pid, Signal::CONT, |now| now.started == seen.started);
        }
        self.proc.keep_reserve();
        for pid in backends.into_iter().filter_map(Pid::from_raw) {
            kill_process(pid, Signal::CONT).unwrap_or_default();
        }
        self.group.iter().for_each(|group| group.set_frozen(false));
    }

    /// Kills the processes that [`suspend`](Instance::suspend) has found.
    pub(crate) fn kill_suspended(&self, mut sight: Sight) -> Result<(), String> {
        self.group.iter().for_each(|group| group.kill());
        for (pid, seen) in std::mem::take(&mut sight.left) {
            sight.note(self.signal(pid, Signal::KILL, |now| now.started == seen.started));
        }
        self.kill_children();
        self.group.iter().for_each(|group| group.set_frozen(false));
        self.proc.keep_reserve();
        sight.remains().map_or(Ok(()), Err)
    }

    /// This process's own children need no handle: until it asks for the end of one, nobody else gets its number. What
    /// they leave behind is given to it, so this alone ends all of them where nothing can be opened.
    pub(crate) fn kill_children(&self) {
        if self.parent == Some(own_pid()) {
            let children = self.proc.own_children().unwrap_or_default();
            for pid in children.into_iter().filter_map(Pid::from_raw) {
                // It may have ended, and whoever is left is looked for.
                kill_process(pid, Signal::KILL).unwrap_or_default();
            }
        }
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
            // Newest first: a guard that has died may not have registered those yet.
            let is_postgres = |pid| matches!(self.is_postgres(pid), Ok(Some(())));
            let found =
                self.proc.numbers().unwrap_or_default().into_iter().rev().filter(|pid| is_postgres(*pid));
            stopped
                .extend(found.filter(|pid| {
                    matches!(self.signal(*pid, Signal::STOP, |_| is_postgres(*pid)), Ok(true))
                }));
        }
        stopped
    }

    /// Signals the process of this number if it is still the one that was meant. Returns whether it did.
    fn signal(&self, number: i32, signal: Signal, is_it: impl FnOnce(&Seen) -> bool) -> io::Result<bool> {
        let Some(pid) = Pid::from_raw(number) else { return Ok(false) };
        // The handle means whoever has the number now, for ever; then it is checked who that is.
        let handle = pidfd_open(pid, PidfdFlags::empty());
        if !self.proc.see(number)?.is_some_and(|now| !now.zombie && is_it(&now)) {
            return Ok(false);
        }
        // Refused if it has just exited, or runs as another user, which no backend does.
        Ok(pidfd_send_signal(&handle?, signal).is_ok())
    }

    /// Says so if it is one that works in the data directory.
    fn is_postgres(&self, pid: i32) -> io::Result<Option<()>> {
        if self.proc.link(pid, "cwd")?.is_none_or(|cwd| cwd != self.data_dir) {
            return Ok(None);
        }
        Ok(match self.proc.link(pid, "exe")? {
            Some(program) => is_program(&program).then_some(()),
            // An exiting process loses this link before it detaches from shared memory.
            None => self.proc.see(pid)?.filter(|seen| seen.named_postgres).map(drop),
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
    // After an upgrade of the package the file of a running program is "deleted".
    exe.file_name().is_some_and(|name| name == "postgres" || name == "postgres (deleted)")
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
    fn a_stranger_in_the_data_directory_is_left_alone() {
        let here = std::env::temp_dir().canonicalize().unwrap();
        let mut stranger =
            Command::new("sleep").arg("60").current_dir(&here).stdout(Stdio::null()).spawn().unwrap();
        let instance = instance(&here);
        assert_eq!(instance.processes(), Vec::<i32>::new());
        assert_eq!(instance.kill(Duration::from_millis(50)), Ok(()));
        assert_eq!(stranger.try_wait().unwrap(), None);
        stranger.kill().unwrap();
        stranger.wait().unwrap();
    }

    #[test]
    fn a_number_that_was_handed_out_again_is_left_alone() {
        let mut stranger = Command::new("sleep").arg("60").spawn().unwrap();
        let pid = stranger.id().cast_signed();
        let instance = instance(Path::new("/nowhere"));
        let real = instance.proc.see(pid).unwrap().unwrap();
        instance.signal(pid, Signal::KILL, |now| now.started == real.started - 1).unwrap();
        std::thread::sleep(Duration::from_millis(20));
        assert_eq!(stranger.try_wait().unwrap(), None);
        instance.signal(pid, Signal::KILL, |now| now.started == real.started).unwrap();
        assert!(!stranger.wait().unwrap().success());
    }

    #[test]
    fn what_descends_from_the_parent_is_killed_without_a_search() {
        let script = "sleep 60 & sh -c 'sleep 60; :' & wait; exit 7";
        let mut parent = Command::new("sh").args(["-c", script]).spawn().unwrap();
        let top = parent.id().cast_signed();
        let instance = Instance { parent: Some(top), ..instance(Path::new("/nowhere")) };
        let children = |pid| instance.proc.children(pid).unwrap();
        let family = || -> Vec<i32> {
            children(top).into_iter().flat_map(|child| [vec![child], children(child)].concat()).collect()
        };
        let until = Instant::now() + Duration::from_secs(30);
        while family().len() < 3 {
            assert!(Instant::now() < until, "{:?}", family());
        }
        let family = family();
        assert_eq!(instance.stop_backends(), family.iter().copied().collect());
        let left = family.iter().map(|pid| (*pid, instance.proc.see(*pid).unwrap().unwrap())).collect();
        instance.kill_suspended(super::Sight { left, blind: None }).unwrap();
        assert_eq!(parent.wait().unwrap().code(), Some(7), "the parent itself is let be");
        let alive = |pid: &i32| instance.proc.see(*pid).unwrap().is_some_and(|seen| !seen.zombie);
        // Whoever is killed dies when it is next to run.
        while family.iter().any(alive) {
            assert!(Instant::now() < until, "{family:?}");
        }
    }

    #[test]
    fn where_nobody_lives_nobody_is_left() {
        assert!(!instance(Path::new("/nowhere")).any_left());
    }

    /// In a `/proc` in which one entry can be read no more than where memory is short.
    #[test]
    fn a_process_that_cannot_be_seen_may_be_left_and_one_that_is_gone_is_not() {
        let dir = std::env::temp_dir().join(format!("primacy-proc-{}", std::process::id()));
        let stat = |pid: i32| dir.join(format!("{pid}/stat"));
        fs::create_dir_all(dir.join("77000001")).unwrap();
        let instance = Instance::new(Path::new("/nowhere"), None, Arc::new(Proc::at(&dir).unwrap()));
        assert!(!instance.any_left(), "it has no file any more, as if it had just ended");
        fs::create_dir_all(stat(77_000_002)).unwrap();
        assert!(instance.any_left());
        let refusal = instance.kill(Duration::ZERO).unwrap_err();
        assert!(refusal.contains("no knowing"), "{refusal}");
        fs::remove_dir(stat(77_000_002)).unwrap();
        fs::write(stat(77_000_002), "rubbish").unwrap();
        assert!(instance.any_left(), "what makes no sense says nothing either");
        fs::remove_file(stat(77_000_002)).unwrap();
        assert!(!instance.any_left());
        fs::remove_dir_all(&dir).unwrap();
        assert!(instance.any_left(), "without the list nothing is known");
    }
}
