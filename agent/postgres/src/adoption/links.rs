//! Points the paths that a running server cannot change at the agent's files.
//!
//! The configuration file, `hba_file`, `ident_file` and the socket directories are fixed until the next restart. On Debian
//! the three files are outside the data directory. Each step leaves a valid configuration and can be repeated.

use crate::error::Error;
use crate::util::files;
use primacy_os::files::TEMP_EXTENSION;
use rustix::fs::{Access, access};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

/// The suffix of the copy of a file that the adoption has replaced.
const BACKUP_SUFFIX: &str = ".before-primacy";

/// The suffix of the copy of a file in the data directory that the server did not use.
const UNUSED_SUFFIX: &str = ".unused";

/// Whether both paths lead to the same existing file.
pub(super) fn is_same_file(one: &Path, other: &Path) -> bool {
    one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}

/// Whether this user can replace the file.
pub(super) fn is_replaceable(path: &Path) -> bool {
    path.parent().is_some_and(|parent| access(parent, Access::WRITE_OK | Access::EXEC_OK).is_ok())
}

/// Copies a file, unless it is missing or an earlier attempt has copied it.
fn save(path: &Path, suffix: &str) -> Result<(), Error> {
    let mut copy = path.as_os_str().to_owned();
    copy.push(suffix);
    let copy = PathBuf::from(copy);
    if files::exists(path)? && !files::exists(&copy)? {
        files::replace(&copy, &files::read_bytes(path)?)?;
    }
    Ok(())
}

/// Keeps a copy of a file that is about to be replaced.
pub(super) fn back_up(path: &Path) -> Result<(), Error> {
    save(path, BACKUP_SUFFIX)
}

/// Gives `own` the contents of the file that the server has used.
pub(super) fn import(used: &Path, own: &Path) -> Result<(), Error> {
    if is_same_file(used, own) {
        return Ok(());
    }
    let contents = files::read_bytes(used)?;
    if files::read_bytes(own)? != contents {
        save(own, UNUSED_SUFFIX)?;
    }
    files::replace(own, &contents)
}

/// Moves the contents of the file in use to `own`, and leaves a symbolic link in its place.
pub(super) fn redirect(used: &Path, own: &Path) -> Result<(), Error> {
    if is_same_file(used, own) {
        return Ok(());
    }
    import(used, own)?;
    back_up(used)?;
    link(used, own)
}

/// Undoes [`redirect`], and keeps the present contents.
pub(super) fn restore(used: &Path, own: &Path) -> Result<(), Error> {
    if fs::read_link(used).is_ok_and(|target| target == own) {
        files::replace(used, &files::read_bytes(own)?)?;
    }
    Ok(())
}

/// Atomically makes `path` a symbolic link to `target`.
pub(super) fn link(path: &Path, target: &Path) -> Result<(), Error> {
    let temporary = path.with_extension(TEMP_EXTENSION);
    files::remove(&temporary)?;
    let linked = symlink(target, &temporary).and_then(|()| fs::rename(&temporary, path));
    linked.map_err(Error::io(format!("link {} to {}", path.display(), target.display())))?;
    files::sync_parent(path)
}

/// Whether a `pg_hba.conf` or `pg_ident.conf` names another file by a relative path, which would break if it were moved.
pub(super) fn has_relative_include(text: &str) -> bool {
    let is_relative = |path: &str| !path.trim_start_matches('"').starts_with('/');
    text.lines().any(|line| {
        let line = line.split('#').next().unwrap_or_default();
        let words: Vec<_> = line.split([' ', '\t', ',']).filter(|word| !word.is_empty()).collect();
        match words[..] {
            ["include" | "include_if_exists" | "include_dir", path, ..] => is_relative(path),
            _ => words.iter().filter_map(|word| word.strip_prefix('@')).any(is_relative),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_can_be_repeated_and_undone_without_losing_a_file() {
        let dir = std::env::temp_dir().join(format!("primacy-links-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let used = dir.join("etc.conf");
        let own = dir.join("data.conf");
        let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
        fs::write(&used, "in use").unwrap();
        fs::write(&own, "stale").unwrap();
        redirect(&used, &own).unwrap();
        assert_eq!(read("data.conf"), "in use");
        files::replace(&own, b"generated").unwrap();
        redirect(&used, &own).unwrap();
        assert_eq!(
            ["etc.conf", "etc.conf.before-primacy", "data.conf.unused"].map(read),
            ["generated", "in use", "stale"]
        );
        restore(&used, &own).unwrap();
        assert!(!used.is_symlink() && read("etc.conf") == "generated");
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn finds_relative_includes() {
        for line in ["host all a,@admins all md5", "include_dir hba.d"] {
            assert!(has_relative_include(line), "{line}");
        }
        assert!(!has_relative_include("host all @/etc/admins all md5 # or @admins\ninclude \"/etc/x\""));
    }
}
