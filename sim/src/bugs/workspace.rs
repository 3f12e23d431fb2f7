//! The copy of the sources that contains the injected bugs, and its build.

use super::inject::{DIRECTORIES, Mutation, SELECTOR, Sources};
use super::repository;
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The environment variable that names the active bug. Empty means none.
pub(super) const VARIABLE: &str = "PRIMACY_INJECTED_BUG";

/// The module appended to each crate of the copy. `Either` gives an original and an edited iterator one type.
const SWITCH: &str = r#"
#[allow(dead_code)]
mod injected_bug {
    extern crate std;
    use std::{env, string::String, sync::LazyLock};

    pub fn is_active(name: &str) -> bool {
        static ACTIVE: LazyLock<String> = LazyLock::new(|| env::var("$VARIABLE").unwrap_or("$DEFAULT".into()));
        *ACTIVE == name
    }

    #[derive(Clone)]
    pub enum Either<L, R> { Left(L), Right(R) }

    impl<L: Iterator, R: Iterator<Item = L::Item>> Iterator for Either<L, R> {
        type Item = L::Item;
        fn next(&mut self) -> Option<L::Item> {
            match self { Either::Left(left) => left.next(), Either::Right(right) => right.next() }
        }
    }
}
"#;

/// The copy below `target/bugs`, locked against other processes while this value exists.
pub(crate) struct Workspace {
    directory: PathBuf,
    _lock: File,
}

impl Workspace {
    /// Opens the copy, waiting until no other process uses it.
    pub(crate) fn open() -> Result<Workspace> {
        let directory = repository::root().join("target/bugs");
        fs::create_dir_all(directory.join("workspace"))?;
        let lock = File::create(directory.join("lock"))?;
        lock.lock()?;
        Ok(Workspace { directory, _lock: lock })
    }

    /// The path of a file or directory in `target/bugs`.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Updates the copy to contain `mutations`. The bug named `default` is active if [`VARIABLE`] is not set.
    ///
    /// Unchanged files are not rewritten, so that cargo does not rebuild them.
    pub(super) fn inject(&self, sources: &Sources, mutations: &[Mutation], default: &str) -> Result<()> {
        let (root, copy) = (repository::root(), self.path("workspace"));
        let mut files = BTreeMap::new();
        for file in repository::files(&root)? {
            let bytes =
                fs::read(root.join(&file)).with_context(|| format!("could not read {}", file.display()))?;
            files.insert(file, bytes);
        }
        files.extend(sources.render(mutations).into_iter().map(|(file, text)| (file, text.into_bytes())));
        let switch = SWITCH.replace("$VARIABLE", VARIABLE).replace("$DEFAULT", default);
        for crate_root in
            DIRECTORIES.iter().flat_map(|it| ["lib.rs", "main.rs"].map(|file| Path::new(it).join(file)))
        {
            files.entry(crate_root).and_modify(|bytes| bytes.extend(switch.bytes()));
        }
        let manifest = with_distinct_version(&fs::read_to_string(root.join("Cargo.toml"))?)?;
        files.insert("Cargo.toml".into(), manifest.into_bytes());
        for stale in repository::files(&copy)?.iter().filter(|file| !files.contains_key(*file)) {
            fs::remove_file(copy.join(stale))?;
        }
        for (file, bytes) in files {
            let path = copy.join(file);
            if !fs::read(&path).is_ok_and(|current| current == bytes) {
                fs::create_dir_all(path.parent().unwrap_or(&copy))?;
                fs::write(&path, bytes)?;
            }
        }
        Ok(())
    }

    /// Builds a program of the copy and returns its path.
    pub(crate) fn build(&self, program: &str) -> Result<PathBuf> {
        self.cargo(&["build", "--bin", program])?.pop().context("cargo built no executable")
    }

    /// Builds the test programs of a package of the copy. They run only briefly, so they are not optimized.
    pub(super) fn build_tests(&self, package: &str) -> Result<Vec<PathBuf>> {
        let unoptimized = format!("profile.release.package.{package}.opt-level=0");
        self.cargo(&["test", "--no-run", "--tests", "--package", package, "--config", &unoptimized])
    }

    /// Runs cargo on the copy and returns the executables that it built.
    fn cargo(&self, arguments: &[&str]) -> Result<Vec<PathBuf>> {
        let root = repository::root();
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        // Cargo reads .message/config.toml relative to the working directory, not to the manifest.
        cargo.current_dir(&root).args(arguments).args(["--release", "--quiet", "--message-format=json"]);
        cargo.arg("--manifest-path").arg(self.path("workspace/Cargo.toml"));
        // Sharing the build directory reuses the checkout's compiled dependencies (cargo 1.91 and later). The
        // target directory is separate, so programs with bugs never replace the real ones.
        let shared = std::env::var_os("CARGO_TARGET_DIR").map_or(root.join("target"), PathBuf::from);
        cargo.env("CARGO_BUILD_BUILD_DIR", shared).env("CARGO_TARGET_DIR", self.path("target"));
        // Small incremental units make the rebuild after a change to one bug short.
        for package in ["primacy-core", "primacy-sim", "primacy-model"] {
            for setting in ["codegen-units=256", "incremental=true"] {
                cargo.arg("--config").arg(format!("profile.release.package.{package}.{setting}"));
            }
        }
        let output = cargo.output().context("could not run cargo")?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let messages = stdout.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        if !output.status.success() {
            let errors: String =
                messages.filter_map(|message| self.compile_error(&message["message"])).collect();
            bail!(
                "the copy with the bugs does not compile:\n{errors}{}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
        Ok(messages.filter_map(|message| message["executable"].as_str().map(PathBuf::from)).collect())
    }

    /// Formats a compiler error, naming the nearest injected bug above it. Returns `None` for other messages.
    fn compile_error(&self, diagnostic: &Value) -> Option<String> {
        let rendered = diagnostic["rendered"].as_str().filter(|_| diagnostic["level"] == "error")?;
        let bug = || {
            let span = diagnostic["spans"].as_array()?.iter().find(|span| span["is_primary"] == true)?;
            let text = fs::read_to_string(self.path("workspace").join(span["file_name"].as_str()?)).ok()?;
            let (_, rest) = text.get(..span["byte_start"].as_u64()? as usize)?.rsplit_once(SELECTOR)?;
            Some(format!("sim/bugs/{}.toml: ", rest.split('"').next()?))
        };
        Some(format!("{}{rendered}", bug().unwrap_or_default()))
    }
}

/// The workspace manifest with a different package version.
///
/// Cargo names build artifacts by package name and version. Without this change, the copy's crates would overwrite
/// the checkout's in the shared build directory.
fn with_distinct_version(manifest: &str) -> Result<String> {
    let mut manifest: toml::Table = manifest.parse()?;
    let version = manifest.get_mut("workspace").and_then(|it| it.get_mut("package")?.get_mut("version"));
    *version.context("Cargo.toml has no workspace.package.version")? = "0.0.0-injected-bugs".into();
    Ok(manifest.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_version_of_the_manifest_changes() {
        let before =
            "[workspace]\nmembers = ['a']\n[workspace.package]\nversion = '0.1.0'\n[x]\nversion = '1'\n";
        let after = with_distinct_version(before).unwrap().parse::<toml::Table>().unwrap();
        assert_eq!(after, before.replace("0.1.0", "0.0.0-injected-bugs").parse().unwrap());
        assert!(with_distinct_version("[workspace]").is_err());
    }
}
