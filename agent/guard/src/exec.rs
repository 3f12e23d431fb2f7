//! Replaces the running program with the installed executable, without changing the process. Agent and guard use this for
//! a live upgrade.
//!
//! The old program writes its state to an anonymous file and calls [`replace`]. The new one reads it with
//! [`inherited_state`], takes over the descriptors that it names with [`adopt`], and calls [`release_signals`] once its
//! signal handlers are installed.

use rustix::fs::{MemfdFlags, memfd_create};
use serde::{Deserialize, Serialize};
use std::ffi::{CStr, CString, OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::ptr;

/// The environment variable that names the state, as `PID:DESCRIPTOR`. Child processes ignore it because of the PID.
pub const STATE_VARIABLE: &str = "HANDOVER_STATE";

/// The signals that would kill the new program before it has installed its handlers.
const HELD: [libc::c_int; 3] = [libc::SIGTERM, libc::SIGINT, libc::SIGHUP];

/// The path under which this program was started. After an upgrade it names the new executable.
///
/// `/proc/self/exe` does not: it follows the old file when that is deleted or renamed, and it bypasses symbolic links.
///
/// # Errors
/// Fails if the path cannot be determined.
pub fn program() -> io::Result<PathBuf> {
    // SAFETY: `getauxval` only reads the auxiliary vector.
    let name = unsafe { libc::getauxval(libc::AT_EXECFN) } as *const libc::c_char;
    // SAFETY: a non-null `AT_EXECFN` points to a string on the initial stack, which is never freed.
    let started =
        (!name.is_null()).then(|| Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(name) }.to_bytes())));
    // A path below /proc or /dev names a descriptor, which may have been closed since.
    if let Some(path) = started.filter(|path| !path.starts_with("/proc") && !path.starts_with("/dev/fd")) {
        return std::path::absolute(path);
    }
    let path = std::env::current_exe()?;
    let replaced = path.to_str().and_then(|path| path.strip_suffix(" (deleted)")).map(PathBuf::from);
    Ok(replaced.unwrap_or(path))
}

/// Identifies a file, whatever its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileId {
    device: u64,
    inode: u64,
}

impl FileId {
    /// The file that `path` names now.
    ///
    /// # Errors
    /// Fails if there is none.
    pub fn of(path: &Path) -> io::Result<FileId> {
        path.metadata().map(|file| FileId { device: file.dev(), inode: file.ino() })
    }

    /// The executable that a process runs, even if it has been deleted.
    ///
    /// # Errors
    /// Fails if the process has exited or belongs to another user.
    pub fn of_process(pid: u32) -> io::Result<FileId> {
        FileId::of(Path::new(&format!("/proc/{pid}/exe")))
    }
}

/// An executable, and the file that its path named when it was checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Executable {
    /// The absolute path.
    pub path: PathBuf,
    /// The file.
    pub id: FileId,
}

impl Executable {
    /// The executable that `path` names now.
    ///
    /// # Errors
    /// Fails if there is no such file.
    pub fn at(path: PathBuf) -> io::Result<Executable> {
        Ok(Executable { id: FileId::of(&path)?, path })
    }
}

/// Keeps termination and reload signals pending on the main thread, where they survive [`replace`]. Dropping the value
/// delivers them.
pub struct HeldSignals([libc::sigaction; HELD.len()]);

impl HeldSignals {
    /// Starts holding the signals. Call this on the main thread.
    pub fn hold() -> HeldSignals {
        // The kernel gives a signal to any thread that does not block it. Its handler would record it in memory that is
        // about to be discarded, so it is passed to the main thread instead.
        extern "C" fn redirect(signal: libc::c_int) {
            // SAFETY: both calls are async-signal-safe and access no memory.
            unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), libc::getpid(), signal) };
        }
        set_blocked(libc::SIG_BLOCK, &HELD);
        HeldSignals(HELD.map(|signal| {
            // SAFETY: zeroed structures are valid, and the handler is async-signal-safe.
            unsafe {
                let (mut action, mut previous): (libc::sigaction, libc::sigaction) = std::mem::zeroed();
                action.sa_sigaction = redirect as extern "C" fn(libc::c_int) as libc::sighandler_t;
                action.sa_flags = libc::SA_RESTART;
                libc::sigaction(signal, &action, &mut previous);
                previous
            }
        }))
    }
}

impl Drop for HeldSignals {
    fn drop(&mut self) {
        for (signal, previous) in HELD.iter().zip(&self.0) {
            // SAFETY: this restores the action that `hold` replaced.
            unsafe { libc::sigaction(*signal, previous, ptr::null_mut()) };
        }
        release_signals();
    }
}

/// Delivers the signals that the previous program held. Call this on the main thread, once their handlers are installed.
pub fn release_signals() {
    set_blocked(libc::SIG_UNBLOCK, &HELD);
}

pub(crate) fn set_blocked(how: libc::c_int, signals: &[libc::c_int]) {
    let mut set = MaybeUninit::uninit();
    // SAFETY: `sigemptyset` initializes the set before the other calls read it.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        for signal in signals {
            libc::sigaddset(set.as_mut_ptr(), *signal);
        }
        libc::pthread_sigmask(how, set.as_ptr(), ptr::null_mut());
    }
}

/// Executes `new` in this process, with the same arguments, and passes it `state` and the descriptors in `keep`.
///
/// Returns only if that fails, and nothing has changed then. Call this on the main thread: the kernel ends all others,
/// and sends the parent-death signal to their children.
pub fn replace(new: &Executable, state: &[u8], keep: &[RawFd], _held: &HeldSignals) -> io::Error {
    let Err(error) = try_replace(new, state, keep);
    for descriptor in keep {
        // This fails only for a descriptor that is not open.
        let _ = set_flags(*descriptor, libc::FD_CLOEXEC);
    }
    error
}

fn try_replace(new: &Executable, state: &[u8], keep: &[RawFd]) -> io::Result<std::convert::Infallible> {
    if FileId::of(&new.path)? != new.id {
        return Err(io::Error::other("the file was replaced again after it had been checked"));
    }
    let mut file = File::from(memfd_create("handover", MemfdFlags::empty())?);
    file.write_all(state)?;
    let path = CString::new(new.path.as_os_str().as_bytes())?;
    let arguments = c_strings(std::env::args_os())?;
    let own = (STATE_VARIABLE.into(), format!("{}:{}", std::process::id(), file.as_raw_fd()).into());
    let variables = std::env::vars_os().filter(|(name, _)| name != STATE_VARIABLE).chain([own]);
    let variables = c_strings(variables.map(|(name, value)| [name, value].join(OsStr::new("="))))?;
    let pointers = |strings: &[CString]| -> Vec<*const libc::c_char> {
        strings.iter().map(|string| string.as_ptr()).chain([ptr::null()]).collect()
    };
    keep.iter().try_for_each(|descriptor| set_flags(*descriptor, 0))?;
    // `Command::exec` is not used because it leaves SIGPIPE fatal when it fails.
    // SAFETY: both arrays end with a null pointer, and they and their strings outlive the call.
    unsafe { libc::execve(path.as_ptr(), pointers(&arguments).as_ptr(), pointers(&variables).as_ptr()) };
    Err(io::Error::last_os_error())
}

fn c_strings(strings: impl Iterator<Item = OsString>) -> io::Result<Vec<CString>> {
    strings.map(|string| Ok(CString::new(string.into_vec())?)).collect()
}

fn set_flags(descriptor: RawFd, flags: libc::c_int) -> io::Result<()> {
    // SAFETY: the command takes an integer and accesses no memory.
    match unsafe { libc::fcntl(descriptor, libc::F_SETFD, flags) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// The state that the previous program of this process passed to [`replace`]; `None` after an ordinary start. Call this once.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn inherited_state() -> io::Result<Option<Vec<u8>>> {
    let value = std::env::var(STATE_VARIABLE).unwrap_or_default();
    let Some(descriptor) = value.strip_prefix(&format!("{}:", std::process::id())) else { return Ok(None) };
    let mut file = File::from(adopt(descriptor.parse().map_err(io::Error::other)?)?);
    let mut state = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut state)?;
    Ok(Some(state))
}

/// Takes over a descriptor that the previous program kept open. Call this on the main thread.
///
/// # Errors
/// Fails if the descriptor was not inherited, or has been taken over already.
pub fn adopt(descriptor: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: the command accesses no memory.
    if descriptor <= libc::STDERR_FILENO || unsafe { libc::fcntl(descriptor, libc::F_GETFD) } != 0 {
        return Err(io::Error::other(format!("descriptor {descriptor} was not handed over")));
    }
    set_flags(descriptor, libc::FD_CLOEXEC)?;
    // SAFETY: the descriptor is open and has no owner, because every owned descriptor is close-on-exec.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::IntoRawFd;

    #[test]
    fn a_descriptor_is_adopted_once_and_only_if_inherited() {
        let own = File::open("/dev/null").unwrap();
        adopt(own.as_raw_fd()).unwrap_err();
        adopt(libc::STDIN_FILENO).unwrap_err();
        let inherited = own.into_raw_fd();
        set_flags(inherited, 0).unwrap();
        let _adopted = adopt(inherited).unwrap();
        adopt(inherited).unwrap_err();
    }
}
