//! Identifies the file system of the data directory. If a volume is not mounted, a clone would fill the file
//! system beneath it.

use crate::error::Error;
use crate::handle::Postgres;
use crate::util::dirs::sibling_name;
use crate::util::layout;
use std::path::{Path, PathBuf};

impl Postgres {
    /// The mount point of the file system that holds the data directory, whose parent must exist. The
    /// device number is not used because it can change at every boot.
    ///
    /// # Errors
    /// If a directory on the path cannot be accessed.
    pub fn mount_point(&self) -> Result<PathBuf, Error> {
        let (mut path, _) = sibling_name(&self.setup().data_dir, "")?;
        loop {
            if is_mount_point(&path)? || !path.pop() {
                return Ok(path);
            }
        }
    }
}

/// Whether a file system is mounted at exactly this path.
pub(crate) fn is_mount_point(path: &Path) -> Result<bool, Error> {
    let path = path.canonicalize().map_err(Error::io(format!("access {}", path.display())))?;
    Ok(layout::is_mount_point(&path))
}

#[cfg(test)]
mod tests {
    use crate::{Postgres, Settings};
    use std::fs;
    use std::path::PathBuf;

    #[test]
    fn the_mount_point_is_the_one_that_the_kernel_lists() {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let mounts: Vec<PathBuf> =
            mounts.lines().map(|line| line.split(' ').nth(4).unwrap().replace("\\040", " ").into()).collect();
        for data_dir in ["/proc/sys/data", "/dev/shm/data", "/usr/data", "/data"].map(PathBuf::from) {
            let directory = data_dir.parent().unwrap();
            let holds = mounts.iter().filter(|mount| directory.starts_with(mount));
            let longest = holds.max_by_key(|mount| mount.components().count()).unwrap();
            let postgres = Postgres::new(Settings { data_dir: data_dir.clone(), ..Settings::default() });
            assert_eq!(postgres.mount_point().unwrap(), *longest, "{}", data_dir.display());
        }
    }
}
