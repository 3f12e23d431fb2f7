//! Lints the repository's shell scripts, Ansible role, Helm chart, alert rules, GitHub workflows and dependencies.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::system::command::capture;
use crate::system::packages::{self, Requirement};
use crate::system::{paths, stores};

/// Installs ShellCheck if necessary, and returns the command that runs it on every shell script.
pub(super) fn shellcheck() -> Result<Command> {
    packages::install_for(&[Requirement { package: "shellcheck", program: "shellcheck" }])?;
    let mut command = Command::new("shellcheck");
    command.arg("--format=gcc").args(find(&paths::repository())?);
    Ok(command)
}

/// Like [`shellcheck`], for the YAML of the Ansible role, the example configuration and the workflows.
pub(super) fn yamllint() -> Result<Command> {
    packages::install_for(&[Requirement { package: "yamllint", program: "yamllint" }])?;
    // GitHub's key `on` looks like a boolean to yamllint.
    let rules = "{extends: default, rules: {line-length: {max: 120}, document-start: disable, truthy: {check-keys: false}}}";
    let mut command = Command::new("yamllint");
    command.args(["--strict", "--format=parsable", "--config-data", rules]);
    command.args([".github", "agent/packaging/ansible", "agent/packaging/primacy.yml.example"]);
    command.args(["agent/packaging/monitoring", "agent/packaging/helm/primacy/values.yaml"]);
    Ok(command)
}

/// Like [`shellcheck`], for the Ansible role.
pub(super) fn ansible_lint() -> Result<Command> {
    packages::install_for(&[Requirement { package: "ansible-lint", program: "ansible-lint" }])?;
    let mut command = Command::new("ansible-lint");
    command.args(["--offline", "--strict", "agent/packaging/ansible/playbook.yml"]).env("LC_ALL", "C.UTF-8");
    Ok(command)
}

/// Like [`shellcheck`], for the Helm chart. Helm comes from conda-forge, with the API server that the store's tests use.
pub(super) fn helm_lint() -> Result<Command> {
    let mut command = match paths::program("micromamba") {
        Some(_) => {
            stores::install_kubernetes().map(|()| Command::new(stores::kubernetes_bin_dir().join("helm")))?
        }
        None => match paths::program("helm") {
            Some(helm) => Command::new(helm),
            None => {
                let mut skip = Command::new("echo");
                skip.arg("skipped: put helm or micromamba in PATH");
                return Ok(skip);
            }
        },
    };
    command.args(["lint", "--strict", "--set=image.repository=primacy", "agent/packaging/helm/primacy"]);
    // These values enable the optional parts of the templates.
    command.arg("--set=updateStrategy=StandbysFirst,monitoring.enabled=true,openshift=true,recovery.stanza=test-release-1");
    command.arg("--set=pooler.enabled=true,pooler.settings.default_pool_size=40");
    command.arg(
        "--set=backup.repository=s3://bucket,backup.s3_endpoint=s3.example.com,backup.existingSecret=backup",
    );
    Ok(command)
}

/// Like [`shellcheck`], for the Prometheus alert rules and their unit tests.
pub(super) fn promtool() -> Result<Command> {
    packages::install_for(&[Requirement { package: "prometheus", program: "promtool" }])?;
    let mut command = Command::new("sh");
    let script = "cd agent/packaging/monitoring && promtool check rules --lint-fatal alerts.yml && promtool test rules alerts.test.yml";
    command.args(["-c", script]);
    Ok(command)
}

/// Like [`shellcheck`], for the workflows.
pub(super) fn actionlint() -> Result<Command> {
    from_conda_forge("actionlint").map(Command::new)
}

/// Like [`shellcheck`]: cargo-deny checks the licences and sources of all dependencies, and cargo-machete that they are used.
pub(super) fn dependencies() -> Result<Command> {
    let mut command = Command::new("sh");
    let script =
        r#""$0" --locked check --config tests/verify/deny.toml licenses sources && env -u CARGO "$1""#;
    command.args(["-c", script]).args([from_conda_forge("cargo-deny")?, from_conda_forge("cargo-machete")?]);
    Ok(command)
}

/// The path of a program that Debian does not package. Unless it is in `PATH`, it is installed in the target directory.
fn from_conda_forge(name: &str) -> Result<PathBuf> {
    let prefix = paths::target().join(name);
    let program = paths::program(name).unwrap_or_else(|| prefix.join("bin").join(name));
    if !program.exists() {
        let micromamba =
            paths::program("micromamba").with_context(|| format!("put {name} or micromamba in PATH"))?;
        conda_install(&micromamba, &prefix, name)?;
    }
    Ok(program)
}

/// Installs a package from conda-forge, given as `name` or `name=version`, in the new directory `prefix`.
pub(super) fn conda_install(micromamba: &Path, prefix: &Path, package: &str) -> Result<()> {
    let mut install = Command::new(micromamba);
    install.args(["create", "--yes", "--quiet", "--override-channels", "--channel=conda-forge"]);
    install.arg("--prefix").arg(prefix).arg(package);
    capture(install).with_context(|| format!("install {package} with micromamba"))?;
    Ok(())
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
