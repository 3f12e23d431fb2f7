//! Lets root run a command with the permissions of the user that runs the agent.

use anyhow::{Context, bail};
use rustix::process::{DumpableBehavior, geteuid, set_dumpable_behavior};
use std::ffi::{CStr, CString};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// If this process runs as root, changes it for good to the owner of `dir`, with that user's groups, and returns the
/// user's name. If `dir` does not exist, its nearest ancestor counts; if root owns that, the user is `postgres`.
///
/// # Errors
/// If there is no such user, or the change fails.
pub fn become_owner_of(dir: &Path) -> anyhow::Result<Option<String>> {
    if !geteuid().is_root() {
        return Ok(None);
    }
    let owner = dir.ancestors().find_map(|dir| dir.metadata().ok()).filter(|found| found.uid() != 0);
    // SAFETY: the name is a C string, and the entry is copied before any other look-up can overwrite it.
    let entry = unsafe {
        let entry = owner
            .as_ref()
            .map_or_else(|| libc::getpwnam(c"postgres".as_ptr()), |it| libc::getpwuid(it.uid()));
        entry.as_ref().map(|entry| (CStr::from_ptr(entry.pw_name).to_owned(), entry.pw_uid, entry.pw_gid))
    };
    let (name, user, group) = match (entry, owner) {
        (Some(entry), _) => entry,
        // A container may run under a number that has no name.
        (None, Some(owner)) => (CString::new(owner.uid().to_string())?, owner.uid(), owner.gid()),
        (None, None) => bail!(
            "the agent cannot run as root, and there is no user postgres; create {} and give it to the agent's user",
            dir.display()
        ),
    };
    // SAFETY: `name` is a C string. The C library applies each change to all threads.
    let changed = unsafe {
        libc::initgroups(name.as_ptr(), group) == 0 && libc::setgid(group) == 0 && libc::setuid(user) == 0
    };
    let name = name.to_string_lossy().into_owned();
    if !changed {
        return Err(io::Error::last_os_error()).context(format!("could not change to the user {name}"));
    }
    // The change of user has closed `/proc/PID/fd`, from which `postgres` reads the parameters to check.
    set_dumpable_behavior(DumpableBehavior::Dumpable).context("could not restore access to /proc/self")?;
    Ok(Some(name))
}
