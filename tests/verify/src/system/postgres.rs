//! Selects the PostgreSQL installation that tests run, and installs a missing major version.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;

use anyhow::{Context, Result, bail, ensure};

use super::command::{as_root, can_sudo, capture, is_root};
use super::paths;

/// The environment variable that holds the [`Choice`]. Child processes inherit the choice through it.
pub const VARIABLE: &str = "PRIMACY_TEST_PG";

/// The major versions that can be chosen by number.
pub const MAJORS: [u32; 6] = [14, 15, 16, 17, 18, 19];

/// The newest major version that conda-forge has. Later ones come from Debian's development suites.
const NEWEST_IN_CONDA: u32 = 18;

/// Missing versions are installed here, because the user postgres often cannot read a checkout.
const CACHE: &str = "/var/cache/primacy/postgresql";

/// The value of `--postgres`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    /// A major version.
    Major(u32),
    /// The directory of the server programs.
    Directory(PathBuf),
}

impl FromStr for Choice {
    type Err = String;

    fn from_str(text: &str) -> Result<Choice, String> {
        match (text.parse(), std::path::absolute(text)) {
            (Ok(major), _) if MAJORS.contains(&major) => Ok(Choice::Major(major)),
            (_, Ok(path)) if has_server(&path) => Ok(Choice::Directory(path)),
            _ => Err(format!("expected one of {MAJORS:?}, or a directory that contains postgres and initdb")),
        }
    }
}

impl Choice {
    /// The choice in [`VARIABLE`], if it is set.
    pub(crate) fn from_environment() -> Result<Option<Choice>> {
        let Some(text) = std::env::var(VARIABLE).ok().filter(|text| !text.is_empty()) else {
            return Ok(None);
        };
        text.parse().map(Some).map_err(|error| anyhow::anyhow!("{VARIABLE}={text}: {error}"))
    }

    /// The directory of the server programs, if they are installed.
    pub fn find(&self) -> Option<PathBuf> {
        match self {
            Choice::Directory(path) => Some(path.clone()),
            Choice::Major(major) => {
                let cached = format!("{CACHE}/{major}");
                let cached = Path::new(&cached).join("complete").exists().then_some(cached);
                let packaged = [format!("/usr/lib/postgresql/{major}"), format!("/usr/pgsql-{major}")];
                let prefixes = packaged.into_iter().chain(cached);
                prefixes.map(|prefix| Path::new(&prefix).join("bin")).find(|path| has_server(path))
            }
        }
    }

    /// Like [`Choice::find`], but installs a missing major version first.
    pub fn provide(&self) -> Result<PathBuf> {
        if let (None, Choice::Major(major)) = (self.find(), self) {
            install(*major)?;
        }
        self.find().with_context(|| format!("the installation is damaged: remove {CACHE} and try again"))
    }
}

/// Makes `choice`, or else the choice in the environment, apply to this process and its children.
///
/// # Safety
/// Sets an environment variable, so no other thread may be running.
pub unsafe fn select(choice: Option<Choice>) -> Result<()> {
    let choice = if choice.is_some() { choice } else { Choice::from_environment()? };
    if let Some(choice) = choice {
        // SAFETY: the caller guarantees that this is the only thread.
        unsafe { std::env::set_var(VARIABLE, choice.provide()?) };
    }
    Ok(())
}

/// The major version of the selected installation.
pub fn major() -> Result<u32> {
    let mut postgres = Command::new(bin_dir()?.join("postgres"));
    postgres.arg("--version");
    let version = capture(postgres)?;
    let number = version.split(|c: char| !c.is_ascii_digit()).find_map(|digits| digits.parse().ok());
    number.with_context(|| format!("no version number in {version:?}"))
}

/// The programs of the selected major version from which `pg_upgrade` can upgrade to those in `new`.
///
/// Since 15.20 and its counterparts, PostgreSQL gives new columns the option `pg_attver`, which earlier minor releases of any version
/// reject. If only the selected installation has it, the old programs come from conda-forge, as the new ones usually do.
pub fn upgradable_to(new: &Path) -> Result<PathBuf> {
    let selected = bin_dir()?;
    if versions_columns(new)? || !versions_columns(&selected)? {
        return Ok(selected);
    }
    let major = major()?;
    let prefix = Path::new(CACHE).join(major.to_string());
    if !prefix.join("complete").exists() {
        install(major)?;
    }
    let installed = prefix.join("bin");
    ensure!(
        !versions_columns(&installed)?,
        "{} has an earlier minor release than PostgreSQL {major}, so pg_upgrade would fail: update it, or remove {CACHE} and try again",
        new.display()
    );
    Ok(installed)
}

/// Whether the server in `directory` knows the column option `pg_attver`.
fn versions_columns(directory: &Path) -> Result<bool> {
    let path = directory.join("postgres");
    let mut grep = Command::new("grep");
    let status = grep.args(["-qF", "pg_attver"]).arg(&path).status().context("run grep")?;
    ensure!(matches!(status.code(), Some(0 | 1)), "cannot read {}", path.display());
    Ok(status.success())
}

fn has_server(directory: &Path) -> bool {
    ["postgres", "initdb"].iter().all(|program| directory.join(program).is_file())
}

/// Arguments: the cache, the name in it, the installer's program, and the installer's script. An installation cannot be renamed
/// into place, so the file `complete` marks a finished one.
const INSTALL: &str = r#"set -eu
umask 022
mkdir -p "$1"
exec 9> "$1/lock"
flock 9
[ ! -e "$1/$2/complete" ] || exit 0
rm -rf "$1/$2"
sh -c "$4" install "$1/$2" "$2" "$3"
touch "$1/$2/complete"
"#;

/// Arguments: the directory, the major version, micromamba.
const FROM_CONDA: &str =
    r#""$3" create --yes --quiet --prefix "$1" --override-channels --channel conda-forge "postgresql=$2""#;

/// Where a program comes from.
struct Installer {
    source: &'static str,
    program: &'static str,
    script: &'static str,
}

const CONDA: Installer = Installer { source: "conda-forge", program: "micromamba", script: FROM_CONDA };

const DEBIAN: Installer = Installer {
    source: "Debian unstable and experimental",
    program: "apt-get",
    script: include_str!("debian_unstable.sh"),
};

impl Installer {
    /// Installs `title` into the directory `name` of the cache.
    fn run(&self, title: &str, name: &str) -> Result<()> {
        let Installer { source, program, script } = self;
        let path = paths::program(program).with_context(|| {
            format!("{title} is not installed. Install its package, or put {program} in PATH to have it installed from {source}")
        })?;
        let root = is_root();
        ensure!(root || can_sudo(), "installing into {CACHE} needs root: run `sudo -v` first");
        eprintln!("Installing {title} from {source} into {CACHE}/{name}.");
        let mut command = as_root(root, &["sh", "-c", INSTALL, "install"]);
        command.arg(CACHE).arg(name).arg(path).arg(script);
        capture(command).map(drop).with_context(|| format!("install {title} from {source}"))
    }
}

fn install(major: u32) -> Result<()> {
    let installer = if major <= NEWEST_IN_CONDA { CONDA } else { DEBIAN };
    installer.run(&format!("PostgreSQL {major}"), &major.to_string())
}

/// A pgBackRest that supports the newest versions of PostgreSQL. It is installed if it is missing.
pub fn newest_pgbackrest() -> Result<PathBuf> {
    let prefix = Path::new(CACHE).join("pgbackrest");
    if !prefix.join("complete").exists() {
        DEBIAN.run("a recent pgBackRest", "pgbackrest")?;
    }
    Ok(prefix.join("bin/pgbackrest"))
}

/// A PgBouncer that is recent enough for the proxy's pooler. It is installed if it is missing.
pub fn newest_pgbouncer() -> Result<PathBuf> {
    let prefix = Path::new(CACHE).join("pgbouncer");
    if !prefix.join("complete").exists() {
        DEBIAN.run("a recent PgBouncer", "pgbouncer")?;
    }
    Ok(prefix.join("bin/pgbouncer"))
}

/// The directory of PostgreSQL's server programs: the installation in [`VARIABLE`], or else Debian's newest.
pub fn bin_dir() -> Result<PathBuf> {
    match Choice::from_environment()? {
        Some(choice) => choice.find().context("the PostgreSQL version in PRIMACY_TEST_PG is not installed"),
        None => packaged_bin_dir(),
    }
}

/// The directory of the server programs of Debian's newest PostgreSQL.
pub fn packaged_bin_dir() -> Result<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").context("list /usr/lib/postgresql")?;
    let newest = versions
        .flatten()
        .filter(|entry| entry.path().join("bin/postgres").is_file())
        .filter_map(|entry| {
            Some((entry.file_name().to_str()?.parse::<u32>().ok()?, entry.path().join("bin")))
        })
        .max();
    match newest {
        Some((_, directory)) => Ok(directory),
        None => bail!("no PostgreSQL server found in /usr/lib/postgresql: install the package postgresql-15"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_choice_is_a_supported_major_or_a_server_directory() {
        assert_eq!("18".parse(), Ok(Choice::Major(18)));
        let installed = bin_dir().expect("PostgreSQL");
        assert_eq!(installed.to_string_lossy().parse(), Ok(Choice::Directory(installed.clone())));
        for wrong in ["13", "20", "15.4", "/etc", "latest"] {
            assert!(wrong.parse::<Choice>().expect_err(wrong).contains("14, 15, 16, 17, 18, 19"));
        }
    }
}
