//! A small tmpfs volume for one host's PostgreSQL files, which a test can fill.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::network::Host;
use crate::system::paths;

/// The initial free space: enough for some WAL, and little enough to fill quickly.
const FREE_BYTES: u64 = 256 << 20;

/// The name of the file that fills the volume.
const BALLAST: &str = "ballast";

/// A volume that holds a host's PostgreSQL files. Mount and unmount it while the host is off, because a
/// running host does not see mount changes.
#[derive(Debug)]
pub struct Volume {
    path: PathBuf,
}

impl Volume {
    /// Moves a host's PostgreSQL files onto a new volume. On failure, the files stay where they were.
    pub fn mount(lab: &str, host: Host) -> Result<Volume> {
        let path = directory(lab, host);
        let (before, size) = (path.with_extension("before"), FREE_BYTES + bytes_of(&path)?);
        fs::rename(&path, &before).with_context(|| format!("move {}", path.display()))?;
        fs::create_dir(&path)?;
        let volume = Volume { path: path.clone() };
        let options = format!("size={size}");
        let mounted = run(Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(&path));
        if let Err(error) = mounted.and_then(|()| copy(&before, &path)) {
            drop(volume);
            fs::remove_dir(&path)?;
            fs::rename(&before, &path)?;
            return Err(error);
        }
        fs::remove_dir_all(&before)?;
        Ok(volume)
    }

    /// Uses up all free space.
    pub fn fill(&self) -> Result<()> {
        let mut file = File::create(self.path.join(BALLAST))?;
        let error =
            std::io::copy(&mut std::io::repeat(0), &mut file).expect_err("copying an endless stream fails");
        ensure!(error.kind() == std::io::ErrorKind::StorageFull, "fill {}: {error}", self.path.display());
        Ok(())
    }

    /// Releases the space that [`Volume::fill`] used.
    pub fn free(&self) -> Result<()> {
        fs::remove_file(self.path.join(BALLAST)).with_context(|| format!("empty {}", self.path.display()))
    }

    /// Moves the files back to the original file system and unmounts the volume.
    pub(crate) fn unmount(self) -> Result<()> {
        let after = self.path.with_extension("after");
        fs::create_dir(&after)?;
        copy(&self.path, &after)?;
        let path = self.path.clone();
        drop(self);
        fs::remove_dir(&path).with_context(|| format!("remove {}", path.display()))?;
        fs::rename(&after, &path).with_context(|| format!("move {}", after.display()))
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        release(&self.path);
    }
}

/// Shrinks a host's volume to the space that is in use.
pub fn shrink(lab: &str, host: Host) -> Result<()> {
    // The kernel refuses the size if a file has grown in the meantime.
    (0..100).find_map(|_| resize(lab, host, 0).ok()).map_or_else(|| resize(lab, host, 0), Ok)
}

/// Grows a host's volume by more than a chaos run needs.
pub fn grow(lab: &str, host: Host) -> Result<()> {
    resize(lab, host, 6 << 30)
}

fn resize(lab: &str, host: Host, free_bytes: u64) -> Result<()> {
    let path = directory(lab, host);
    let usage = rustix::fs::statvfs(&path)?;
    let options = format!("size={}", (usage.f_blocks - usage.f_bfree) * usage.f_frsize + free_bytes);
    rustix::mount::mount_remount(&path, rustix::mount::MountFlags::empty(), options)
        .with_context(|| format!("resize {}", path.display()))
}

/// Unmounts any volumes that an interrupted test left in the named lab.
pub(crate) fn release_all(lab: &str) {
    crate::network::NODES.iter().for_each(|host| release(&directory(lab, *host)));
}

fn release(path: &Path) {
    let unmounted = Command::new("umount").arg("--lazy").arg(path).stderr(Stdio::null()).status();
    // This usually fails because no volume is mounted.
    drop(unmounted);
}

fn directory(lab: &str, host: Host) -> PathBuf {
    paths::lab_dir(lab).join(host.to_string()).join("postgres")
}

/// The disk space used by all files under a directory, in bytes.
fn bytes_of(directory: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(directory).with_context(|| format!("list {}", directory.display()))? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes +=
            if metadata.is_dir() { bytes_of(&entry.path())? } else { metadata.len().next_multiple_of(4_096) };
    }
    Ok(bytes)
}

/// Copies a directory, preserving owners, modes and timestamps, including those of the directory itself.
fn copy(from: &Path, to: &Path) -> Result<()> {
    run(Command::new("cp").args(["--archive", "--no-target-directory"]).arg(from).arg(to))
}

fn run(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("run {command:?}"))?;
    ensure!(status.success(), "{command:?}: {status}");
    Ok(())
}
