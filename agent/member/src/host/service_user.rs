//! Finds the user that runs the agent, and lets root run a command with its permissions.
//!
//! That user owns the data directory. But whoever can place a link in its path, or edit the configuration, could present the directory
//! of a third user, so the owner counts only if nobody else can have chosen it.

use anyhow::{Context as _, bail};
use primacy_os::text_files;
use primacy_os::{User, traverse};
use rustix::process::{DumpableBehavior, geteuid, set_dumpable_behavior};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf, absolute};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The file or the directory and files from which this command has read its settings.
static CONFIGURATION: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

fn configuration() -> MutexGuard<'static, Vec<PathBuf>> {
    CONFIGURATION.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records that a command has read its settings from `config`. If it runs as root, its programs run as the owner of `data_dir`
/// from now on.
pub fn record_configuration(config: Option<&Path>, data_dir: &Path) {
    if !geteuid().is_root() {
        return;
    }
    let mut paths = Vec::from_iter(config.and_then(|path| absolute(path).ok()));
    paths.extend(paths.first().and_then(|dir| text_files::list(dir).ok()).unwrap_or_default());
    primacy_os::set_service_user(owner_of(data_dir, &paths).unwrap_or_else(|_| User::nobody()));
    *configuration() = paths;
}

/// If this process runs as root, changes it for good to the owner of `dir`, with that user's groups, and returns the
/// user's name. If `dir` does not exist, its nearest ancestor counts; if root owns that, the user is `postgres`.
///
/// # Errors
/// If there is no such user, another user can have chosen it, or the change fails.
pub fn become_owner_of(dir: &Path) -> anyhow::Result<Option<String>> {
    if !geteuid().is_root() {
        return Ok(None);
    }
    let user = owner_of(dir, &configuration())?;
    user.assume().with_context(|| format!("could not change to the user {}", user.name()))?;
    // The change of user has closed `/proc/PID/fd`, through which PostgreSQL's programs reach a socket with a long path.
    set_dumpable_behavior(DumpableBehavior::Dumpable).context("could not restore access to /proc/self")?;
    Ok(Some(user.name().to_owned()))
}

/// The user for `dir`, which the files in `configuration` name.
fn owner_of(dir: &Path, configuration: &[PathBuf]) -> anyhow::Result<User> {
    let entries = traverse(&absolute(Path::new(".").join(dir))?);
    let postgres = User::postgres();
    let user = match entries.last().filter(|last| last.uid() != 0) {
        Some(last) => User::with_id(last.uid(), last.gid()),
        None => postgres.clone().with_context(|| {
            format!(
                "the agent cannot run as root, and there is no user postgres; create {} and give it to the agent's user",
                dir.display()
            )
        })?,
    };
    let mut choosers: Vec<Metadata> = entries;
    if postgres.is_some_and(|postgres| postgres.uid() == user.uid()) {
        // This is the default, so an administrator's own file or directory may name it.
        choosers.retain(Metadata::is_symlink);
    } else {
        choosers.extend(configuration.iter().flat_map(|path| traverse(path)));
    }
    let chooser = choosers.iter().find_map(|entry| other_writer(entry, &user));
    if let Some(other) = chooser {
        bail!(
            "{} leads to a directory of the user {owner}, but {other} can change that path or the configuration. Root does not act as \
             {owner} then; if that is the agent's user, run this command with `sudo -u {owner}`",
            dir.display(),
            owner = user.name()
        );
    }
    Ok(user)
}

/// Who can change `entry`, besides root and `user`.
fn other_writer(entry: &Metadata, user: &User) -> Option<String> {
    const STICKY: u32 = 0o1000;
    if ![0, user.uid()].contains(&entry.uid()) {
        return Some(format!("the user {}", User::with_id(entry.uid(), entry.gid()).name()));
    }
    if entry.is_symlink() || (entry.is_dir() && entry.mode() & STICKY != 0) {
        return None;
    }
    if entry.mode() & 0o002 != 0 {
        return Some("every user".to_owned());
    }
    let is_other_group = ![0, user.gid()].contains(&entry.gid());
    (is_other_group && entry.mode() & 0o020 != 0).then(|| format!("the group {}", entry.gid()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};

    const SERVICE: u32 = 60_001;
    const OTHER: u32 = 60_002;

    #[test]
    fn no_user_can_present_the_directory_of_another() {
        if !geteuid().is_root() {
            return println!("skipped: this needs root");
        }
        let top = tempfile::tempdir().expect("a directory");
        let path = |name: &str| top.path().join(name);
        let directory = |name: &str, owner| {
            fs::create_dir(path(name)).expect("a directory");
            lchown(path(name), Some(owner), Some(owner)).expect("an owner");
        };
        let link = |name: &str, target: &str, owner| {
            symlink(target, path(name)).expect("a link");
            lchown(path(name), Some(owner), Some(owner)).expect("an owner");
        };
        directory("service", SERVICE);
        directory("service/data", SERVICE);
        directory("other", OTHER);
        link("service/own", "data", SERVICE);
        link("service/planted", "../other", SERVICE);
        link("by-root", "service", 0);
        let owner = |name: &str, configuration: &[PathBuf]| {
            owner_of(&path(name), configuration).ok().map(|it| it.uid())
        };

        for name in ["service/data", "service/missing/data", "service/own", "by-root/own"] {
            assert_eq!(owner(name, &[path("service/primacy.yml")]), Some(SERVICE), "{name}");
        }
        assert_eq!(owner("service/planted", &[]), None);
        assert_eq!(owner("other", &[]), Some(OTHER));
        assert_eq!(owner("other", &[path("service/primacy.yml")]), None, "the configuration names it");

        let shared = path("shared.yml");
        fs::write(&shared, "").expect("a file");
        lchown(&shared, Some(0), Some(SERVICE)).expect("an owner");
        fs::set_permissions(&shared, fs::Permissions::from_mode(0o660)).expect("a mode");
        assert_eq!(owner("service/data", std::slice::from_ref(&shared)), Some(SERVICE));
        assert_eq!(owner("other", &[shared]), None, "another group can write the configuration");
    }
}
