//! File system locations of labs, the repository, reports and executables.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The directory in a lab that comes first in the `PATH` of all its hosts.
pub const ADDED_PROGRAMS: &str = "programs";

/// The directory that holds all files of the named lab. It is outside the repository because the user
/// postgres cannot read a checkout under /root.
///
/// # Panics
/// If `name` is not a valid [`lab_name`]. The directory is later removed as root, so its path must be safe.
pub fn lab_dir(name: &str) -> PathBuf {
    let name = lab_name(name).expect("a valid lab name");
    Path::new("/var/tmp/primacy-lab").join(name)
}

/// Validates a lab name. The name becomes part of paths, so the character set is restricted.
///
/// # Errors
/// The name is empty, too long or has other characters than `a-z`, `0-9` and `-`.
pub fn lab_name(text: &str) -> Result<String, String> {
    let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if (1..=20).contains(&text.len()) && text.chars().all(allowed) {
        return Ok(text.to_owned());
    }
    Err("a lab name must have 1 to 20 characters from a-z, 0-9 and -".to_owned())
}

/// Creates a directory and its parents, and starts over if a parent is removed in the meantime.
///
/// The cleanup of any lab removes the parent directory of all labs while it is empty, which can be just after another
/// lab has created it.
pub fn create_dirs(path: &Path) -> std::io::Result<()> {
    let attempts = std::iter::repeat_with(|| std::fs::create_dir_all(path));
    let lost_race = |result: &std::io::Result<()>| {
        result
            .as_ref()
            .is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists))
    };
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
    attempts
        .take_while(|_| std::time::Instant::now() < deadline)
        .find(|result| !lost_race(result))
        .unwrap_or_else(|| std::fs::create_dir_all(path))
}

/// The repository this program was built from.
pub fn repository() -> PathBuf {
    let this_crate = Path::new(env!("CARGO_MANIFEST_DIR"));
    this_crate.ancestors().nth(2).expect("this crate is inside the repository").to_path_buf()
}

/// The cargo target directory that contains this executable, or else the repository's `target`.
pub fn target() -> PathBuf {
    let built = std::env::current_exe().ok();
    let built = built.as_deref().and_then(Path::parent).and_then(Path::parent);
    match built {
        Some(directory) if directory.join("CACHEDIR.TAG").exists() => directory.to_path_buf(),
        _ => repository().join("target"),
    }
}

/// The directory for JSON reports and the logs of failed runs.
pub fn reports() -> PathBuf {
    target().join("lab")
}

/// The cargo profile of this program.
pub(crate) const PROFILE: &str = match (cfg!(panic = "abort"), cfg!(debug_assertions)) {
    (true, _) => "demo",
    (false, true) => "dev",
    (false, false) => "release",
};

/// The path of the workspace's executable `name`, such as `primacy-sim`, in the profile of this program.
pub fn executable(name: &str) -> PathBuf {
    target().join(if PROFILE == "dev" { "debug" } else { PROFILE }).join(name)
}

/// The agent's executable: the one named by `PRIMACY_LAB_AGENT`, else the one beside this program.
pub fn agent() -> PathBuf {
    std::env::var_os("PRIMACY_LAB_AGENT").map_or_else(|| executable("primacy"), PathBuf::from)
}

/// Finds a program in `PATH` or in the standard system directories, which `PATH` may omit.
pub fn program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(
            ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"]
                .map(PathBuf::from),
        )
        .map(|directory| directory.join(name))
        .find(|candidate| candidate.is_file())
}

/// Recursively transfers files that root created in the target directory to the owner of that directory.
pub fn chown_to_target_owner(path: &Path) {
    use std::os::unix::fs::{MetadataExt, chown};
    let Ok(owner) = std::fs::metadata(target()) else { return };
    let _ = chown(path, Some(owner.uid()), Some(owner.gid()));
    for entry in std::fs::read_dir(path).into_iter().flatten().flatten() {
        chown_to_target_owner(&entry.path());
    }
}

/// Looks up the user ID and primary group ID of a system user.
pub fn user(name: &str) -> Option<(u32, u32)> {
    let users = std::fs::read_to_string("/etc/passwd").ok()?;
    let line = users.lines().find(|line| line.split(':').next() == Some(name))?;
    let mut fields = line.split(':').skip(2);
    Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lab_names_cannot_escape_the_lab_root() {
        for name in ["", ".", "..", "../x", "/etc", "a/b", "a b", "Lab", "é", "a\n", &"a".repeat(21)] {
            lab_name(name).expect_err(name);
            std::panic::catch_unwind(|| lab_dir(name)).expect_err(name);
        }
        for name in ["lab", "3", "a-b", &"a".repeat(20)] {
            assert_eq!(lab_dir(name).parent(), Some(Path::new("/var/tmp/primacy-lab")), "{name}");
        }
    }

    #[test]
    fn creates_directories_while_another_lab_removes_the_parent() {
        let parent = std::env::temp_dir().join(format!("primacy-lab-race-{}", std::process::id()));
        let lab = parent.join("lab");
        std::thread::scope(|scope| {
            let creator = scope.spawn(|| {
                for _ in 0..400 {
                    create_dirs(&lab).expect("create the lab's directory");
                    std::fs::remove_dir(&lab).expect("remove the lab's directory");
                    let _ = std::fs::remove_dir(&parent);
                }
            });
            while !creator.is_finished() {
                let _ = std::fs::remove_dir(&parent);
            }
        });
    }
}
