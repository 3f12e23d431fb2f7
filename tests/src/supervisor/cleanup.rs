//! The cleanup process: waits for the supervisor to exit for any reason, then removes the lab's files and
//! cgroups.
//!
//! It holds a lock on the lab's directory until it exits. A new lab of the same name waits for that lock, so
//! its files are not removed by mistake.

use std::fs::{self, File};
use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::cgroup;
use crate::host::volume;
use crate::system::paths;

/// The time allowed for the cleanup. Removing three data directories is slow on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts the cleanup process for the calling supervisor. Its stdin is a pipe that closes when the supervisor
/// exits. Its otherwise unused stdout is the locked directory.
pub fn start(name: &str) -> Result<Child> {
    let lock = File::open(paths::lab_dir(name)).context("open the lab's directory")?;
    lock.lock().context("lock the lab's directory")?;
    Command::new("/proc/self/exe")
        .args(["cleanup", name])
        .stdin(Stdio::piped())
        .stdout(lock)
        .spawn()
        .context("start the cleanup process")
}

/// The main function of the cleanup process.
pub fn run(name: &str) -> Result<()> {
    rustix::process::setsid().context("leave the supervisor's session")?;
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    // Processes that are being killed can still create files, so the first attempts may fail.
    let end = Instant::now() + TIMEOUT;
    while let Err(error) = remove(name) {
        if Instant::now() > end {
            return Err(error.context(format!("clean up {}", paths::lab_dir(name).display())));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

/// Waits until the cleanup process of the named lab has exited, if there is one.
pub fn wait_for_end(name: &str) -> Result<()> {
    let Ok(lock) = File::open(paths::lab_dir(name)) else { return Ok(()) };
    let end = Instant::now() + TIMEOUT;
    while lock.try_lock().is_err() {
        if Instant::now() > end {
            bail!("the cleanup of the previous lab \"{name}\" has not finished");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Removes the files and cgroups left by an earlier lab of this name. Its supervisor must have exited.
pub fn clear(name: &str) -> Result<()> {
    wait_for_end(name)?;
    remove(name)
}

fn remove(name: &str) -> Result<()> {
    let root = paths::lab_dir(name);
    if let Some(cgroups) = cgroup::lab_root(name).filter(|directory| directory.exists()) {
        cgroup::remove(&cgroups);
    }
    if root.exists() {
        volume::release_all(name);
        fs::remove_dir_all(&root).with_context(|| format!("remove {}", root.display()))?;
    }
    // Removes the common parent directory, which succeeds only if no other lab exists.
    let _ = root.parent().map(fs::remove_dir);
    Ok(())
}
