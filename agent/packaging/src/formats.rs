//! Makes each kind of package from the staging directory. Each function returns the path of its package there.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::Options;
use crate::stage::Stage;
use crate::tools::{CARGO_DEB, CARGO_GENERATE_RPM, run};

/// The tarball's files: the source in the staging directory, and the path below the installation prefix.
const TARBALL: &[(&str, &str)] = &[
    ("primacy", "bin/primacy"),
    ("primacy-sim", "bin/primacy-sim"),
    ("primacy-model", "bin/primacy-model"),
    ("libprimacy_commit.so", "lib/primacy/libprimacy_commit.so"),
    ("systemd", "lib/systemd/system"),
    ("monitoring/alerts.yml", "share/primacy/monitoring/alerts.yml"),
    ("monitoring/grafana-dashboard.json", "share/primacy/monitoring/grafana-dashboard.json"),
    ("docs", "share/primacy/docs"),
    ("html", "share/doc/primacy/html"),
    ("man", "share/man/man1"),
    ("completions/bash", "share/bash-completion/completions/primacy"),
    ("completions/zsh", "share/zsh/site-functions/_primacy"),
    ("completions/fish", "share/fish/vendor_completions.d/primacy.fish"),
    ("primacy.yml.example", "share/doc/primacy/primacy.yml.example"),
    ("CHANGELOG.md", "share/doc/primacy/CHANGELOG.md"),
    ("LICENSE", "share/doc/primacy/LICENSE"),
];

pub(crate) fn deb(stage: &Stage, options: &Options) -> Result<PathBuf> {
    let mut command = CARGO_DEB.command()?;
    command.args(["--no-build", "--no-strip", "--maintainer", &options.maintainer]);
    command.args(["--deb-version", &format!("{}-{}", stage.package_version(), options.revision)]);
    if options.fast {
        command.args(["--fast", "--compress-type=gz", "--compress-system"]);
    }
    package_with(command, stage, "deb-output")
}

pub(crate) fn rpm(stage: &Stage, options: &Options) -> Result<PathBuf> {
    let mut command = CARGO_GENERATE_RPM.command()?;
    // The default depends on whether the build machine has rpm installed.
    command.arg("--auto-req=builtin");
    command.arg(format!("--set-metadata=version = \"{}\"", stage.package_version()));
    command.arg(format!("--set-metadata=release = \"{}\"", options.revision));
    if options.fast {
        command.arg("--payload-compress=none");
    }
    package_with(command, stage, "rpm-output")
}

/// Runs a tool with an empty output directory, because the tool chooses the file name.
fn package_with(mut command: std::process::Command, stage: &Stage, output: &str) -> Result<PathBuf> {
    let output = stage.path(output);
    fs::create_dir_all(&output)?;
    command.current_dir(&stage.directory).env("SOURCE_DATE_EPOCH", &stage.timestamp);
    run(command.env("CARGO_TARGET_DIR", stage.path("target")).arg("--output").arg(&output))?;
    Ok(fs::read_dir(&output)?.next().context("the tool wrote no package")??.path())
}

pub(crate) fn tarball(stage: &Stage, options: &Options) -> Result<PathBuf> {
    let name = format!("primacy-{}-{}-linux-{}", stage.version, options.revision, std::env::consts::ARCH);
    let prefix = stage.path(&name);
    for (source, destination) in TARBALL {
        let destination = prefix.join(destination);
        fs::create_dir_all(destination.parent().context("a file needs a directory")?)?;
        run(stage.command("cp").args(["-RT", source]).arg(destination))?;
    }
    for unit in fs::read_dir(prefix.join("lib/systemd/system"))? {
        let unit = unit?.path();
        fs::write(&unit, fs::read_to_string(&unit)?.replace("/usr/bin/primacy", "/usr/local/bin/primacy"))?;
    }
    let file = format!("{name}.tar.gz");
    let mut tar = stage.command("tar");
    tar.args(["--create", "--sort=name", "--owner=root:0", "--group=root:0", "--mode=u=rwX,go=rX"]);
    tar.arg(format!("--mtime=@{}", stage.timestamp));
    tar.arg(format!("--use-compress-program=gzip -n {}", if options.fast { "-1" } else { "-9" }));
    run(tar.args(["--file", &file, &name]))?;
    Ok(stage.path(&file))
}
