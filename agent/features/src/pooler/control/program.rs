//! Finds PgBouncer's executable, and checks its version.

use anyhow::{Context as _, Result, bail, ensure};
use std::fmt;
use std::path::{Path, PathBuf};

const NAME: &str = "pgbouncer";

/// Debian installs it in a directory that is not in an ordinary user's `PATH`.
const DIRECTORIES: [&str; 3] = ["/usr/sbin", "/usr/bin", "/usr/local/bin"];

const OLDEST: Version = Version { major: 1, minor: 18 };

/// The first version with `max_prepared_statements`.
const PREPARES: Version = Version { major: 1, minor: 21 };

const INSTALL: &str = "install the package pgbouncer; its own service is not needed";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    major: u32,
    minor: u32,
}

impl Version {
    /// Reads the output of `pgbouncer --version`.
    fn parse(output: &str) -> Option<Version> {
        let mut words = output.lines().next()?.split_whitespace();
        words.next().filter(|word| word.eq_ignore_ascii_case(NAME))?;
        let mut numbers = words.next_back()?.split(|c: char| !c.is_ascii_digit());
        Some(Version { major: numbers.next()?.parse().ok()?, minor: numbers.next()?.parse().ok()? })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// A usable PgBouncer.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub path: PathBuf,
    pub version: Version,
}

impl Program {
    /// Checks the `given` executable, or else the one that is installed. This function blocks.
    pub(crate) fn find(given: Option<&Path>) -> Result<Program> {
        let path = match given {
            Some(path) => std::path::absolute(path)?,
            None => search().with_context(|| format!("PgBouncer is not installed; {INSTALL}"))?,
        };
        let output = primacy_os::command(&path).arg("--version").output();
        let output = output.with_context(|| format!("could not run {}", path.display()))?;
        let Some(version) = Version::parse(&String::from_utf8_lossy(&output.stdout)) else {
            let errors = String::from_utf8_lossy(&output.stderr);
            let error = errors.lines().next().map(|line| format!(" ({line})")).unwrap_or_default();
            bail!("`{} --version` prints no version of PgBouncer{error}; {INSTALL}", path.display());
        };
        ensure!(
            version >= OLDEST,
            "{} is PgBouncer {version}, and the pooler needs {OLDEST} or later; postgresql.org has current packages",
            path.display()
        );
        Ok(Program { path, version })
    }

    /// Whether clients can use prepared statements in transaction mode.
    pub(crate) fn prepares_statements(&self) -> bool {
        self.version >= PREPARES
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
            ("PgBouncer 1.18.0\nlibevent 2.1.12-stable\n", Some("1.18")),
            ("PgBouncer 1.26dev\n", Some("1.26")),
            ("pgbouncer version 1.9.0\n", Some("1.9")),
            ("psql (PostgreSQL) 15.18\n", None),
            ("", None),
        ] {
            assert_eq!(Version::parse(output).map(|version| version.to_string()).as_deref(), expected);
        }
    }
}
