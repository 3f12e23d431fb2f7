//! The agent's access to the operating system: other programs, [threads](runtime), [`/proc`](proc) and [durable files](files).
//!
//! Only this crate prepares other programs and starts blocking work. `agent/clippy.toml` enforces that.
//!
//! Operators run commands as root. The agent's user can write the data directory, the files beside it and often the configuration,
//! and those name programs and libraries. A program therefore keeps the privileges of root only if it is a [`system_command`] or
//! [`this_program`].
#![expect(clippy::disallowed_methods, reason = "this crate is the replacement")]

pub mod allocator;
mod blocking;
mod cpus;
pub mod files;
pub mod format;
pub mod memory;
pub mod network;
pub mod open_files;
mod ownership;
pub mod page_cache;
pub mod permissions;
pub mod pidfd;
pub mod proc;
pub mod random;
pub mod runtime;
pub mod shared_port;
pub mod systemd;
pub mod text_files;
mod user;

pub use blocking::{Blocking, spawn_blocking};
pub use cpus::leave_one_cpu;
pub use ownership::{is_controlled_by_root, traverse};
pub use user::User;

use rustix::process::geteuid;
use std::ffi::OsStr;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The user that runs the programs of root; `None` before [`confine_root`].
static SERVICE_USER: Mutex<Option<User>> = Mutex::new(None);

fn service_user() -> MutexGuard<'static, Option<User>> {
    SERVICE_USER.lock().unwrap_or_else(PoisonError::into_inner)
}

/// If this process runs as root, makes every later [`command`] run as `postgres`, or else as `nobody`. `main` calls this first.
pub fn confine_root() {
    if geteuid().is_root() {
        *service_user() = Some(User::postgres().unwrap_or_else(User::nobody));
    }
}

/// Replaces the user that [`confine_root`] has chosen, if any.
pub fn set_service_user(user: User) {
    if let Some(chosen) = service_user().as_mut() {
        *chosen = user;
    }
}

/// The user as which a [`command`] runs, if that is not the user of this process.
pub fn command_user() -> Option<User> {
    service_user().clone().filter(|_| geteuid().is_root())
}

/// A program that does not get the privileges of root.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    match command_user() {
        Some(user) => command_as(user, program.as_ref()),
        None => Command::new(program),
    }
}

fn command_as(user: User, program: &OsStr) -> Command {
    let mut command = Command::new(program);
    // libpq fails if it cannot look for certificates in the home directory.
    command.env("HOME", &user.home);
    // PostgreSQL fails if it cannot return to its working directory, which may be root's home.
    let prepare = move || {
        user.assume()?;
        let mut path = [0; libc::PATH_MAX as usize];
        // SAFETY: the buffer has the given length, and holds a C string if `getcwd` succeeds.
        let is_reachable = unsafe {
            !libc::getcwd(path.as_mut_ptr(), path.len()).is_null() && libc::chdir(path.as_ptr()) == 0
        };
        if !is_reachable {
            rustix::process::chdir(c"/")?;
        }
        Ok(())
    };
    // SAFETY: between fork and exec, the closure only makes system calls and does not allocate.
    unsafe { command.pre_exec(prepare) };
    command
}

/// A program of the operating system or of the operator, whose arguments and input the agent's user cannot choose. It keeps the
/// privileges of root if only root can change its file, and is otherwise like [`command`].
pub fn system_command(program: impl AsRef<OsStr>) -> Command {
    let program = program.as_ref();
    match trusted_path(Path::new(program)).filter(|_| geteuid().is_root()) {
        Some(path) => {
            let mut command = Command::new(path);
            command.arg0(program);
            command
        }
        None => command(program),
    }
}

/// The file that `program` names, on the `PATH` if it has no slash, unless another user than root can change it.
pub fn trusted_path(program: &Path) -> Option<PathBuf> {
    let mut candidates = vec![program.to_owned()];
    if !program.as_os_str().as_encoded_bytes().contains(&b'/') {
        let search = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
        candidates = std::env::split_paths(&search).map(|dir| dir.join(program)).collect();
    }
    let mut paths = candidates.into_iter().filter_map(|path| std::path::absolute(path).ok());
    paths.find(|path| path.is_file() && is_controlled_by_root(path))
}

/// Reads a file without the privileges of root, because another user has chosen its path.
///
/// # Errors
/// If the service's user cannot read it.
pub fn read_unprivileged(path: &Path) -> io::Result<String> {
    let user = service_user().clone();
    let Some(user) = user.filter(|_| geteuid().is_root()) else { return std::fs::read_to_string(path) };
    let read = || user.assume_in_thread().and_then(|()| std::fs::read_to_string(path));
    let ended = std::thread::scope(|scope| scope.spawn(read).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// This executable, with the privileges of this process.
///
/// # Errors
/// If `/proc` is not mounted.
pub fn this_program() -> io::Result<Command> {
    let path = std::env::current_exe()?;
    // Another user may have replaced the file. The link leads to the one that is running.
    let is_replaceable = geteuid().is_root() && !is_controlled_by_root(&path);
    Ok(Command::new(if is_replaceable { "/proc/self/exe".into() } else { path }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, chown};

    fn output(command: &mut Command) -> String {
        String::from_utf8(command.output().expect("it runs").stdout).expect("text").trim().to_owned()
    }

    #[test]
    fn root_keeps_its_privileges_only_for_its_own_system_programs() {
        if !geteuid().is_root() {
            return println!("skipped: this needs root");
        }
        confine_root();
        set_service_user(User::nobody());
        assert_eq!(output(command("id").arg("-u")), "65534");
        assert_eq!(output(command("id").arg("-G")), "65534");
        assert_eq!(output(system_command("id").arg("-u")), "0");

        let dir = tempfile::tempdir().expect("a directory");
        let program = dir.path().join("id");
        std::os::unix::fs::symlink(trusted_path(Path::new("id")).expect("it is installed"), &program)
            .expect("a link");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o700)).expect("a mode");
        assert_eq!(output(system_command(&program).arg("-u")), "0");
        assert_eq!(output(command("pwd").arg("-P").current_dir(dir.path())), "/");
        let private = dir.path().join("private");
        fs::write(&private, "").expect("a file");
        fs::set_permissions(&private, fs::Permissions::from_mode(0o600)).expect("a mode");
        assert_eq!(
            read_unprivileged(&private).expect_err("it is root's").kind(),
            io::ErrorKind::PermissionDenied
        );
        read_unprivileged(Path::new("/etc/passwd")).expect("it is public");
        chown(dir.path(), Some(65534), None).expect("an owner");
        assert_eq!(output(system_command(&program).arg("-u")), "65534");
    }
}
