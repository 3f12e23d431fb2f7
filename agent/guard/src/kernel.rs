//! The kernel features that fencing depends on.

use rustix::process::{PidfdFlags, getpid, pidfd_open};
use std::{fs, io};

/// Checks the features without which PostgreSQL cannot be managed.
///
/// # Errors
/// Names the missing feature and the remedy.
pub fn check() -> Result<(), String> {
    let pidfd = pidfd_open(getpid(), PidfdFlags::empty()).map(drop).map_err(io::Error::from);
    let pid = std::process::id();
    explain(pidfd, fs::read(format!("/proc/{pid}/task/{pid}/children")).map(drop))
}

fn explain(pidfd: io::Result<()>, children: io::Result<()>) -> Result<(), String> {
    pidfd.map_err(|error| {
        format!(
            "pidfd_open failed: {error}; use Linux 5.3 or later, and allow the call in any seccomp profile"
        )
    })?;
    children.map_err(|error| {
        format!(
            "cannot read /proc/PID/task/PID/children: {error}; mount /proc, and use a kernel built with CONFIG_PROC_CHILDREN"
        )
    })
}

/// Whether the running kernel is known to be this release or a later one.
pub fn is_at_least(major: u32, minor: u32) -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    parse_release(&release) >= Some((major, minor))
}

fn parse_release(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    numbers.next()?.ok().zip(numbers.next()?.ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_kernel_feature_is_named_with_its_remedy() {
        let failed = |code| Err(io::Error::from_raw_os_error(code));
        assert!(explain(failed(libc::ENOSYS), Ok(())).unwrap_err().contains("Linux 5.3"));
        assert!(explain(Ok(()), failed(libc::ENOENT)).unwrap_err().contains("CONFIG_PROC_CHILDREN"));
        assert_eq!(check(), Ok(()));
    }

    #[test]
    fn distribution_suffixes_are_ignored() {
        let parsed = ["5.10.0-28-amd64\n", "6.8-rc1", ""].map(parse_release);
        assert_eq!(parsed, [Some((5, 10)), Some((6, 8)), None]);
    }
}
