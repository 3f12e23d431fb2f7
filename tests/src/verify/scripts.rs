//! Lints the repository's shell scripts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::system::packages::{self, Requirement};
use crate::system::paths;

/// Installs ShellCheck if necessary, and returns the command that runs it on every shell script.
pub(super) fn shellcheck() -> Result<Command> {
    packages::install_for(&[Requirement { package: "shellcheck", program: "shellcheck" }])?;
    let mut command = Command::new("shellcheck");
    command.arg("--format=gcc").args(find(&paths::repository())?);
    Ok(command)
}

/// The files below `directory` that end in `.sh` or start with a shell's `#!` line.
fn find(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut scripts = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        if !entry.file_type()?.is_dir() {
            let text = fs::read_to_string(&path).unwrap_or_default();
            let interpreter =
                text.lines().next().and_then(|line| line.strip_prefix("#!")).unwrap_or_default();
            let is_shell = interpreter.split([' ', '/']).any(|word| word == "sh" || word == "bash");
            if is_shell || path.extension().is_some_and(|extension| extension == "sh") {
                scripts.push(path);
            }
        } else if !path.ends_with("target") && !path.ends_with(".git") {
            scripts.extend(find(&path)?);
        }
    }
    Ok(scripts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_scripts_by_extension_and_by_interpreter() {
        let scripts = find(&paths::repository()).unwrap();
        for name in [".ci/run", "install.sh"] {
            assert!(scripts.iter().any(|path| path.ends_with(name)), "{name} is missing from {scripts:?}");
        }
        assert!(!scripts.iter().any(|path| path.extension().is_some_and(|extension| extension == "rs")));
    }
}
