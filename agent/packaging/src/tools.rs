//! Runs cargo and the packaging tools, and installs those at pinned versions.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// A program from crates.io.
pub(crate) struct Tool {
    name: &'static str,
    version: &'static str,
    profile: &'static str,
}

/// Its `dev` profile optimizes the compressors, and builds sooner.
pub(crate) const CARGO_DEB: Tool = Tool { name: "cargo-deb", version: "3.8.0", profile: "dev" };
pub(crate) const CARGO_GENERATE_RPM: Tool =
    Tool { name: "cargo-generate-rpm", version: "0.21.1", profile: "release" };
/// `tests/verify/src/runner/manual.rs` names the same version.
pub(crate) const MDBOOK: Tool = Tool { name: "mdbook", version: "0.5.2", profile: "dev" };

impl Tool {
    /// The tool from `PATH` if it has the pinned version, or else a private copy in `target/tools`.
    pub(crate) fn command(&self) -> Result<Command> {
        let root = target().join("tools");
        let private = root.join("bin").join(self.name);
        let is_pinned = |program: &Path| {
            let version = run(Command::new(program).arg("--version")).unwrap_or_default();
            version.split_whitespace().any(|word| word.trim_start_matches('v') == self.version)
        };
        if is_pinned(Path::new(self.name)) {
            return Ok(Command::new(self.name));
        }
        if !is_pinned(&private) {
            eprintln!("Installing {} {} into {}.", self.name, self.version, root.display());
            let mut install = background_cargo();
            install.args([
                "install",
                "--locked",
                self.name,
                "--version",
                self.version,
                "--profile",
                self.profile,
            ]);
            run(install.env("CARGO_PROFILE_DEV_DEBUG", "false").arg("--root").arg(root))?;
        }
        Ok(Command::new(private))
    }
}

/// Builds the agent with the `dist` profile, and returns its path.
pub(crate) fn build_agent() -> Result<PathBuf> {
    let mut build = Command::new(cargo());
    // Naming the package keeps the features that only the tests need out of the executable.
    build.args(["build", "--locked", "--profile=dist", "--package=primacy", "--target-dir"]).arg(target());
    run(build.current_dir(repository()).stderr(Stdio::inherit()))?;
    Ok(target().join("dist/primacy"))
}

/// The simulator and the model checker.
pub(crate) const SIMULATORS: [&str; 2] = ["primacy-sim", "primacy-model"];

/// Builds the [`SIMULATORS`] for speed rather than size, and returns their directory.
pub(crate) fn build_simulators() -> Result<PathBuf> {
    eprintln!("Building {} in the background.", SIMULATORS.join(" and "));
    let mut build = background_cargo();
    build.args(["build", "--locked", "--release", "--target-dir"]).arg(target());
    build.args(SIMULATORS.map(|name| format!("--package={name}")));
    // Flags in the environment replace those of .cargo/config.toml.
    if let Ok(flags) = std::env::var("RUSTFLAGS") {
        build.env("RUSTFLAGS", flags + " --cfg madsim");
    }
    run(build.current_dir(repository()))?;
    Ok(target().join("release"))
}

fn cargo() -> OsString {
    std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

/// Cargo at the lowest priority. The agent's build takes longest, and uses only one core for much of that time.
fn background_cargo() -> Command {
    let mut command = Command::new("nice");
    command.args(["-n", "19"]).arg(cargo());
    command
}

/// Runs a command and returns its stdout. If it fails, the error contains its stderr.
pub(crate) fn run(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("could not run {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} failed ({}): {}", output.status, errors.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The directory of this crate, with the units, scripts and metadata.
pub(crate) fn sources() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

pub(crate) fn repository() -> &'static Path {
    sources().ancestors().nth(2).expect("this crate is two levels below the repository")
}

/// The cargo target directory that contains this executable, or else the repository's `target`.
pub(crate) fn target() -> PathBuf {
    let own = std::env::current_exe().unwrap_or_default();
    let built = own.ancestors().find(|directory| directory.join("CACHEDIR.TAG").exists());
    built.map_or_else(|| repository().join("target"), Path::to_owned)
}
