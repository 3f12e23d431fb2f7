//! Finds PgBouncer's executable, and checks its version.

use anyhow::{Context as _, Result, bail, ensure};
use primacy_guard::exec::FileId;
use std::fmt;
use std::path::{Path, PathBuf};

const NAME: &str = "pgbouncer";

/// Debian installs it in a directory that is not in an ordinary user's `PATH`.
const DIRECTORIES: [&str; 3] = ["/usr/sbin", "/usr/bin", "/usr/local/bin"];

/// The remedy for a missing or outdated PgBouncer.
pub const INSTALL_PGBOUNCER: &str = "install the package pgbouncer from apt.postgresql.org or yum.postgresql.org; on Debian and \
    Ubuntu, /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh adds the repository";

/// A release of PgBouncer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    major: u32,
    minor: u32,
    patch: u32,
}

impl Version {
    /// The oldest one that a proxy runs. With earlier ones, a client that has one password can log in as any role.
    pub const OLDEST: Version = Version { major: 1, minor: 26, patch: 1 };

    /// The first one in which a crafted packet cannot reach the server connection of another role.
    pub const ISOLATES_ROLES: Version = Version { major: 1, minor: 26, patch: 2 };

    /// Reads a number such as `1.26.2` or `1.27dev`.
    pub fn parse(text: &str) -> Option<Version> {
        let mut numbers = text.split(|c: char| !c.is_ascii_digit());
        let major = numbers.next()?.parse().ok()?;
        let minor = numbers.next()?.parse().ok()?;
        let patch = numbers.next().and_then(|number| number.parse().ok()).unwrap_or(0);
        Some(Version { major, minor, patch })
    }

    /// Reads the output of `pgbouncer --version`.
    fn from_output(output: &str) -> Option<Version> {
        let mut words = output.lines().next()?.split_whitespace();
        words.next().filter(|word| word.eq_ignore_ascii_case(NAME))?;
        Version::parse(words.next_back()?)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// A usable PgBouncer.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub path: PathBuf,
    pub version: Version,
    file: FileId,
}

impl Program {
    /// Checks the `given` executable, or else the one that is installed. This function blocks.
    pub(crate) fn find(given: Option<&Path>) -> Result<Program> {
        let path = match given {
            Some(path) => std::path::absolute(path)?,
            None => search().with_context(|| format!("PgBouncer is not installed; {INSTALL_PGBOUNCER}"))?,
        };
        let output = primacy_os::command(&path).arg("--version").output();
        let output = output.with_context(|| format!("could not run {}", path.display()))?;
        let Some(version) = Version::from_output(&String::from_utf8_lossy(&output.stdout)) else {
            let errors = String::from_utf8_lossy(&output.stderr);
            let error = errors.lines().next().map(|line| format!(" ({line})")).unwrap_or_default();
            bail!(
                "`{} --version` prints no version of PgBouncer{error}; {INSTALL_PGBOUNCER}",
                path.display()
            );
        };
        ensure!(
            version >= Version::OLDEST,
            "{} is PgBouncer {version}, and the pooler needs {} or later; {INSTALL_PGBOUNCER}",
            path.display(),
            Version::OLDEST
        );
        Ok(Program { file: FileId::of(&path)?, path, version })
    }

    /// Whether another file has been installed at its path.
    pub(crate) fn is_outdated(&self) -> bool {
        FileId::of(&self.path).is_ok_and(|file| file != self.file)
    }
}

fn search() -> Option<PathBuf> {
    let variable = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&variable).chain(DIRECTORIES.map(PathBuf::from));
    directories.map(|directory| directory.join(NAME)).find(|path| path.is_absolute() && path.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_version_in_each_format() {
        for (output, expected) in [
            ("PgBouncer 1.26.2\nlibevent 2.1.12-stable\n", Some("1.26.2")),
            ("PgBouncer 1.27dev\n", Some("1.27.0")),
            ("pgbouncer version 1.9.0\n", Some("1.9.0")),
            ("psql (PostgreSQL) 15.18\n", None),
            ("", None),
        ] {
            assert_eq!(Version::from_output(output).map(|version| version.to_string()).as_deref(), expected);
        }
    }
}
