//! The agent's child processes. They outlive the program that started them, and the new program does not know
//! them.

use primacy_os::proc::{self, Stat};
use rustix::process::{Pid, WaitOptions, waitpid};

/// The name of a program that the agent is running, such as a callback or `pg_rewind`. Daemons such as etcd
/// do not count.
pub(super) fn running_program() -> Option<String> {
    let mut children = proc::own_children().into_iter().filter_map(|pid| proc::stat(pid).ok());
    children.find(is_running_program).map(|stat| stat.comm)
}

/// A daemon leads its own session.
fn is_running_program(stat: &Stat) -> bool {
    stat.state != 'Z' && stat.session != stat.pid
}

/// Reaps each child of the previous program when it exits. Call this before starting any process.
pub(super) fn reap_inherited() {
    for pid in proc::own_children().into_iter().filter_map(|pid| Pid::from_raw(pid.cast_signed())) {
        let reap =
            move || while matches!(waitpid(Some(pid), WaitOptions::empty()), Err(rustix::io::Errno::INTR)) {};
        // Without the thread, the child only stays listed as a zombie.
        let _ = std::thread::Builder::new().name("reaper".to_owned()).spawn(reap);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemons_and_zombies_do_not_delay_an_upgrade() {
        let own = proc::stat(std::process::id()).expect("this process");
        for (state, session, expected) in
            [('S', own.pid + 1, true), ('S', own.pid, false), ('Z', own.pid + 1, false)]
        {
            let mut stat = own.clone();
            stat.state = state;
            stat.session = session;
            assert_eq!(is_running_program(&stat), expected);
        }
    }
}
