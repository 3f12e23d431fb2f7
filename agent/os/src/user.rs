//! Users of the operating system, and the change to one.

use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
use std::ffi::{CStr, OsStr, c_char, c_int};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

/// The room for the texts of a user's entry.
const ENTRY_BYTES: usize = 16 << 10;

/// The most groups that Linux allows.
const GROUPS_MAX: usize = 65_536;

/// A user, with its groups.
#[derive(Clone, Debug)]
pub struct User {
    name: String,
    uid: u32,
    gid: u32,
    groups: Vec<u32>,
    pub(crate) home: PathBuf,
}

impl User {
    /// The user `postgres`, if there is one.
    pub fn postgres() -> Option<User> {
        // SAFETY: the name is a C string, and `look_up` passes valid pointers.
        look_up(|entry, buffer, found| unsafe {
            libc::getpwnam_r(c"postgres".as_ptr(), entry, buffer.as_mut_ptr(), buffer.len(), found)
        })
    }

    /// The user with this ID. One without a name, as in a container, gets the group `gid`.
    pub fn with_id(uid: u32, gid: u32) -> User {
        // SAFETY: `look_up` passes valid pointers.
        let named = look_up(|entry, buffer, found| unsafe {
            libc::getpwuid_r(uid, entry, buffer.as_mut_ptr(), buffer.len(), found)
        });
        named.unwrap_or_else(|| User { name: uid.to_string(), uid, gid, groups: vec![gid], home: "/".into() })
    }

    /// The user that owns nothing.
    pub fn nobody() -> User {
        User { name: "nobody".to_owned(), uid: 65_534, gid: 65_534, groups: Vec::new(), home: "/".into() }
    }

    /// Its name, or else its ID.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its ID.
    pub fn uid(&self) -> u32 {
        self.uid
    }

    /// The ID of its primary group.
    pub fn gid(&self) -> u32 {
        self.gid
    }

    /// Changes only the calling thread to the user, for good.
    pub(crate) fn assume_in_thread(&self) -> io::Result<()> {
        let groups: Vec<Gid> = self.groups.iter().copied().map(Gid::from_raw).collect();
        set_thread_groups(&groups)?;
        set_thread_gid(Gid::from_raw(self.gid))?;
        Ok(set_thread_uid(Uid::from_raw(self.uid))?)
    }

    /// Changes all threads of this process to the user, for good. It allocates nothing.
    ///
    /// # Errors
    /// Unless the process runs as root.
    pub fn assume(&self) -> io::Result<()> {
        // SAFETY: the length is that of the list.
        let has_changed = unsafe {
            libc::setgroups(self.groups.len(), self.groups.as_ptr()) == 0
                && libc::setgid(self.gid) == 0
                && libc::setuid(self.uid) == 0
        };
        if has_changed { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}

/// Calls `getpwnam_r` or `getpwuid_r`.
fn look_up(
    call: impl FnOnce(&mut libc::passwd, &mut [c_char], &mut *mut libc::passwd) -> c_int,
) -> Option<User> {
    // SAFETY: the structure has only numbers and pointers.
    let mut entry: libc::passwd = unsafe { std::mem::zeroed() };
    let mut buffer = vec![0; ENTRY_BYTES];
    let mut found = std::ptr::null_mut();
    if call(&mut entry, &mut buffer, &mut found) != 0 || found.is_null() {
        return None;
    }
    // SAFETY: the call has put a C string into `buffer`.
    let name = unsafe { CStr::from_ptr(entry.pw_name) };
    // SAFETY: the same.
    let home = unsafe { CStr::from_ptr(entry.pw_dir) };
    Some(User {
        name: name.to_string_lossy().into_owned(),
        uid: entry.pw_uid,
        gid: entry.pw_gid,
        groups: groups_of(name, entry.pw_gid),
        home: OsStr::from_bytes(home.to_bytes()).into(),
    })
}

fn groups_of(name: &CStr, gid: u32) -> Vec<u32> {
    let mut groups = vec![gid; GROUPS_MAX];
    let mut count = GROUPS_MAX as c_int;
    // SAFETY: `name` is a C string, and the list has room for `count` groups.
    let has_fitted = unsafe { libc::getgrouplist(name.as_ptr(), gid, groups.as_mut_ptr(), &mut count) } >= 0;
    groups.truncate(if has_fitted { count as usize } else { 1 });
    groups
}
