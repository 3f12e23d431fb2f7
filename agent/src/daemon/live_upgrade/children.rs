//! The agent's child processes. They outlive the program that started them, and the new program does not know
//! them.

use rustix::process::{Pid, WaitOptions, waitpid};
use std::fs;

fn children() -> Vec<i32> {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let lists: String =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()).collect();
    lists.split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

/// The name of a program that the agent is running, such as a callback or `pg_rewind`. Daemons such as etcd
/// do not count.
pub(super) fn running_program() -> Option<String> {
    children()
        .into_iter()
        .find_map(|pid| program(pid, &fs::read_to_string(format!("/proc/{pid}/stat")).ok()?))
}

/// The name in a line of `proc_pid_stat(5)`, unless the process has exited or leads its own session.
fn program(pid: i32, stat: &str) -> Option<String> {
    let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
    let fields: Vec<&str> = rest.split(' ').collect();
    (*fields.first()? != "Z" && fields.get(3)?.parse() != Ok(pid)).then(|| name.to_owned())
}

/// Reaps each child of the previous program when it exits. Call this before starting any process.
pub(super) fn reap_inherited() {
    for pid in children().into_iter().filter_map(Pid::from_raw) {
        let reap =
            move || while matches!(waitpid(Some(pid), WaitOptions::empty()), Err(rustix::io::Errno::INTR)) {};
        // Without the thread, the child only stays listed as a zombie.
        let _ = std::thread::Builder::new().name("reaper".to_owned()).spawn(reap);
    }
}

#[cfg(test)]
mod tests {
    use super::program;

    #[test]
    fn daemons_and_zombies_do_not_delay_an_upgrade() {
        assert_eq!(program(7, "7 (move (vip) 1) S 3 7 3 0").as_deref(), Some("move (vip) 1"));
        assert_eq!(program(7, "7 (etcd) S 3 7 7 0"), None);
        assert_eq!(program(7, "7 (sh) Z 3 7 3 0"), None);
    }
}
