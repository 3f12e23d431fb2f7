//! Installs PostgreSQL's client drivers beside a copy of the programs in `tests/drivers` that use them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::command::capture;
use super::packages::{self, Requirement};
use super::paths;

/// Debian's Python, which the user postgres can run.
pub const PYTHON: &str = "/usr/bin/python3";
/// Debian's pgJDBC.
pub(crate) const JDBC: &str = "/usr/share/java/postgresql.jar";

/// Debian's pgJDBC and HikariCP, with a logger that discards the pool's messages.
pub const CLASS_PATH: &str = "/usr/share/java/postgresql.jar:/usr/share/java/HikariCP.jar:\
                              /usr/share/java/slf4j-api.jar:/usr/share/java/slf4j-nop.jar";

const DEBIAN: &[Requirement] = &[
    Requirement { package: "python3-pip", program: "/usr/bin/pip3" },
    Requirement { package: "npm", program: "npm" },
    Requirement { package: "default-jdk-headless", program: "javac" },
    Requirement { package: "libpostgresql-jdbc-java", program: JDBC },
    Requirement { package: "libhikaricp-java", program: "/usr/share/java/HikariCP.jar" },
    Requirement { package: "golang-go", program: "/usr/bin/go" },
    Requirement {
        package: "golang-github-jackc-pgx-v4-dev",
        program: "/usr/share/gocode/src/github.com/jackc/pgx/v4/conn.go",
    },
];

/// Makes Debian's Go use Debian's libraries.
pub(crate) const GO_VARIABLES: [(&str, &str); 3] =
    [("GO111MODULE", "off"), ("GOPATH", "/usr/share/gocode"), ("CGO_ENABLED", "0")];

/// psycopg's binary package has a libpq that encrypts cancel requests.
const PYPI: &[&str] =
    &["psycopg[binary]==3.3.9", "psycopg-pool==3.3.4", "asyncpg==0.32.0", "asyncpg-stubs==0.32.0"];
const NPM: &[&str] = &["pg@8.23.1", "@types/pg@8.23.1", "@types/node@18"];

/// Installs what is missing, and compiles the Go client, and the Java clients with all warnings as errors. Returns the directory, and a lock
/// that keeps other processes from changing it.
pub fn install() -> Result<(PathBuf, File)> {
    let directory = paths::target().join("drivers");
    fs::create_dir_all(&directory)?;
    let lock = File::open(&directory)?;
    lock.lock()?;
    packages::install_for(DEBIAN)?;
    pip_install(&directory.join("python"), PYPI)?;
    npm_install(&directory, NPM)?;
    for source in fs::read_dir(paths::repository().join("tests/drivers"))? {
        let source = source?;
        fs::copy(source.path(), directory.join(source.file_name()))?;
    }
    let mut javac = Command::new("javac");
    javac.args(["-J-XX:TieredStopAtLevel=1", "-Xlint:all", "-Werror", "-cp", CLASS_PATH]);
    javac.args(["Client.java", "Pool.java"].map(|name| directory.join(name)));
    capture(javac).context("compile the JDBC clients")?;
    let mut go = Command::new("/usr/bin/go");
    go.args(["build", "-o", "pool-pgx", "pool.go"]).current_dir(&directory).envs(GO_VARIABLES);
    go.env("GOCACHE", paths::target().join("go"));
    capture(go).context("compile the pgx client")?;
    paths::chown_to_target_owner(&paths::target().join("go"));
    paths::chown_to_target_owner(&directory);
    Ok((directory, lock))
}

pub(crate) fn pip_install(directory: &Path, packages: &[&str]) -> Result<()> {
    let mut pip = Command::new(PYTHON);
    pip.args(["-m", "pip", "install", "--no-compile", "--upgrade", "--target"]);
    install_once(pip, directory, packages)
}

pub(crate) fn npm_install(directory: &Path, packages: &[&str]) -> Result<()> {
    let mut npm = Command::new("npm");
    npm.args(["install", "--no-audit", "--no-fund", "--no-package-lock", "--ignore-scripts", "--prefix"]);
    install_once(npm, directory, packages)
}

fn install_once(mut installer: Command, directory: &Path, packages: &[&str]) -> Result<()> {
    let (marker, versions) = (directory.join("installed"), packages.join(" "));
    if !fs::read_to_string(&marker).is_ok_and(|installed| installed == versions) {
        fs::create_dir_all(directory)?;
        installer.arg(directory).args(packages);
        capture(installer).with_context(|| format!("install {versions}"))?;
        fs::write(marker, versions)?;
    }
    Ok(())
}
