//! Finds out which system calls a filter denies, as in a container. A child process tries each one, because a filter may also
//! kill its caller.

use rustix::process::{Pid, WaitOptions, waitpid};
use std::ptr::null_mut;
use std::sync::LazyLock;

/// Whether this process may copy another one's sockets, which it needs to make clients notice a suspension.
pub fn can_silence() -> bool {
    static IS_PERMITTED: LazyLock<bool> = LazyLock::new(|| {
        // SAFETY: the call takes only integers. The descriptor is invalid, so it has no effect.
        fails_with(libc::EBADF, || unsafe { libc::syscall(libc::SYS_pidfd_getfd, -1, 0, 0) })
    });
    *IS_PERMITTED
}

/// Whether this process may use `ptrace`, which it needs for a suspension without a cgroup.
pub(crate) fn can_trace() -> bool {
    let none = null_mut::<libc::c_void>();
    // SAFETY: no process has this ID, so the call has no effect.
    fails_with(libc::ESRCH, || unsafe { libc::ptrace(libc::PTRACE_SEIZE, i32::MAX, none, none) })
}

/// Whether the kernel itself rejects the arguments of a `call`, with this error. A filter returns another one.
fn fails_with(expected: libc::c_int, call: impl Fn() -> libc::c_long) -> bool {
    // SAFETY: the child makes only system calls, and exits without running any destructor.
    let child = unsafe { libc::fork() };
    if child == 0 {
        let is_expected = call() == -1 && std::io::Error::last_os_error().raw_os_error() == Some(expected);
        // SAFETY: `_exit` is async-signal-safe.
        unsafe { libc::_exit(i32::from(!is_expected)) };
    }
    let Some(child) = Pid::from_raw(child.max(0)) else { return true };
    // If another thread has reaped the child, the result is unknown, and the call is tried when it is needed.
    !matches!(waitpid(Some(child), WaitOptions::empty()), Ok(Some((_, status))) if status.exit_status() != Some(0))
}

#[test]
fn tells_the_expected_error_from_a_denial_and_a_kill() {
    // SAFETY: these calls take only integers, and run in a child process.
    let close = || libc::c_long::from(unsafe { libc::close(-1) });
    // SAFETY: as above.
    let kill = || libc::c_long::from(unsafe { libc::raise(libc::SIGKILL) });
    assert!(fails_with(libc::EBADF, close));
    assert!(!fails_with(libc::ESRCH, close) && !fails_with(libc::EBADF, kill));
}
