//! The staging directory: every file that a package can contain.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::tools::{SIMULATORS, repository, run, sources, target};
use crate::{Options, manual};

/// A staging directory. Dropping it removes the directory.
pub(crate) struct Stage {
    pub(crate) directory: PathBuf,
    /// The version that the executable reports.
    pub(crate) version: String,
    /// The time for the changelog and the tarball's files, in seconds since 1970.
    pub(crate) timestamp: String,
}

impl Stage {
    pub(crate) fn create(binary: &Path, simulators: &Path, options: &Options) -> Result<Stage> {
        let binary = &std::path::absolute(binary)?;
        let version = run(Command::new(binary).arg("--version"))?;
        let version = version.trim().strip_prefix("primacy ").with_context(|| {
            format!("{} is not Primacy: its --version prints {version:?}", binary.display())
        })?;
        let directory = target().join(format!("package-stage-{}", std::process::id()));
        let stage = Stage { directory, version: version.to_owned(), timestamp: timestamp()? };
        fs::create_dir_all(stage.path("completions"))?;
        let data = ["debian", "monitoring", "rpm", "systemd", "primacy.yml.example", "units.sh"]
            .map(|name| sources().join(name));
        let documents = ["CHANGELOG.md", "LICENSE"].map(|name| repository().join(name));
        run(Command::new("cp").arg("-RL").args(data).args(documents).arg(&stage.directory))?;
        run(stage.command("strip").args(["--remove-section=.comment", "-o", "primacy"]).arg(binary))?;
        for name in SIMULATORS {
            let program = std::path::absolute(simulators.join(name))?;
            run(stage.command("strip").args(["--remove-section=.comment", "-o", name]).arg(program))?;
        }
        run(stage.command(stage.path("primacy-sim")).args(["driver", "--seed=0", "--seconds=10"]))
            .context("the packages need a primacy-sim whose madsim engine works")?;
        fs::write(stage.path(primacy_commit::FILE_NAME), primacy_commit::LIBRARY)?;
        let manifest = fs::read_to_string(sources().join("metadata.toml"))?;
        fs::write(stage.path("Cargo.toml"), manifest.replace("@VERSION@", version))?;
        run(stage.command(binary).args(["man", "man"]))?;
        run(stage.command("gzip").args(["-9", "--no-name", "--recursive", "man"]))?;
        for shell in ["bash", "zsh", "fish"] {
            let script = run(Command::new(binary).args(["completions", shell]))?;
            fs::write(stage.path("completions").join(shell), script)?;
        }
        manual::copy_pages(&stage.path("docs"))?;
        manual::build_site(&stage.path("html"))?;
        stage.write_debian_changelog(options)?;
        Ok(stage)
    }

    /// The version for dpkg and rpm, which sort a pre-release before its release only if a tilde introduces it.
    pub(crate) fn package_version(&self) -> String {
        self.version.replace('-', "~")
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// A command that runs in the staging directory.
    pub(crate) fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.directory);
        command
    }

    fn write_debian_changelog(&self, options: &Options) -> Result<()> {
        let date = run(Command::new("date").args(["-uR", &format!("--date=@{}", self.timestamp)]))?;
        let version = self.package_version();
        let Options { revision, maintainer, .. } = options;
        let text = format!(
            "primacy ({version}-{revision}) unstable; urgency=medium\n\n  \
             * Primacy {version}. See changelog.gz for the changes.\n\n -- {maintainer}  {date}"
        );
        fs::write(self.path("debian/changelog"), text)?;
        run(self.command("gzip").args(["-9", "--no-name", "debian/changelog"])).map(drop)
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// `SOURCE_DATE_EPOCH`, or else the current time.
fn timestamp() -> Result<String> {
    let seconds = match std::env::var("SOURCE_DATE_EPOCH") {
        Ok(text) => text.parse().context("SOURCE_DATE_EPOCH must be a number of seconds")?,
        Err(_) => std::time::UNIX_EPOCH.elapsed()?.as_secs(),
    };
    Ok(seconds.to_string())
}
