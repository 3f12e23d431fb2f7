//! Addresses of Unix sockets in directories of any length.

use rustix::fs::{Mode, OFlags, open};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

/// A path to a socket that fits into the 107 bytes of a socket address. It is valid until the value is dropped.
#[derive(Debug)]
pub struct ShortPath {
    path: PathBuf,
    _directory: OwnedFd,
}

impl ShortPath {
    /// The path of `name` in `directory`.
    ///
    /// # Errors
    /// Fails if the directory cannot be opened.
    pub fn new(directory: &Path, name: &str) -> io::Result<ShortPath> {
        let directory = open(directory, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let path = format!("/proc/self/fd/{}/{name}", directory.as_raw_fd()).into();
        Ok(ShortPath { path, _directory: directory })
    }

    /// The path. There is no `AsRef`, because a function that takes the value could drop it before using the path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

#[cfg(test)]
mod tests {
    use super::ShortPath;
    use std::os::unix::net::{UnixListener, UnixStream};

    #[test]
    fn reaches_a_socket_whose_full_path_is_too_long() {
        let dir = std::env::temp_dir().join(format!("primacy-{}-{}", "x".repeat(120), std::process::id()));
        std::fs::create_dir(&dir).unwrap();
        let _listener = UnixListener::bind(ShortPath::new(&dir, "s").unwrap().path()).unwrap();
        UnixStream::connect(dir.join("s")).unwrap_err();
        UnixStream::connect(ShortPath::new(&dir, "s").unwrap().path()).unwrap();
        std::fs::remove_dir_all(dir).unwrap();
    }
}
