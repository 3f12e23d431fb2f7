//! Builds Primacy's `.deb`, `.rpm` and tarball.
//!
//! All three are made from one staging directory, which holds the stripped executables, the files that the agent generates,
//! the manual and a copy of this crate's data files. `metadata.toml` says where the `.deb` and the `.rpm` install them.
#![allow(clippy::disallowed_methods, reason = "a build tool, which is not part of the agent")]

mod formats;
mod manual;
mod stage;
mod tools;

use std::fs;
use std::num::NonZeroU32;
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};

use self::stage::Stage;

/// Builds a .deb, an .rpm and a tarball for this machine's architecture.
#[derive(Clone, Debug, Parser)]
#[command(name = "cargo package-release")]
pub struct Options {
    /// Packages this executable instead of building one with the `dist` profile.
    #[arg(long, value_name = "PATH")]
    pub binary: Option<PathBuf>,
    /// Packages the primacy-sim and primacy-model in this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    pub tools: Option<PathBuf>,
    /// The package revision: the N in 0.1.0-N.
    #[arg(long, value_name = "N", default_value = "1")]
    pub revision: NonZeroU32,
    /// The formats to build.
    #[arg(long, value_delimiter = ',', default_value = "deb,rpm,tar")]
    pub format: Vec<Format>,
    /// The directory for the packages [default: target/packages].
    #[arg(long, value_name = "DIR")]
    pub output: Option<PathBuf>,
    /// The maintainer that the .deb names.
    #[arg(
        long,
        value_name = "NAME <EMAIL>",
        default_value = "Primacy maintainers <maintainers@primacy.example>"
    )]
    pub maintainer: String,
    /// Compresses less, to finish sooner.
    #[arg(long)]
    pub fast: bool,
}

/// A package format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// For Debian and Ubuntu.
    Deb,
    /// For RHEL, Fedora and their relatives.
    Rpm,
    /// For /usr/local on any distribution.
    Tar,
}

impl Format {
    fn packager(self) -> Option<tools::Tool> {
        match self {
            Format::Deb => Some(tools::CARGO_DEB),
            Format::Rpm => Some(tools::CARGO_GENERATE_RPM),
            Format::Tar => None,
        }
    }
}

/// Builds the packages, and returns their paths in the order of [`Options::format`].
///
/// # Errors
/// Fails if the executable cannot be built or run, or if a packaging tool fails or cannot be installed.
pub fn build(options: &Options) -> Result<Vec<PathBuf>> {
    let (binary, simulators) = std::thread::scope(|scope| {
        let agent = scope.spawn(|| options.binary.clone().map_or_else(tools::build_agent, Ok));
        for packager in options.format.iter().filter_map(|format| format.packager()) {
            packager.command()?;
        }
        tools::MDBOOK.command()?;
        let simulators = options.tools.clone().map_or_else(tools::build_simulators, Ok)?;
        anyhow::Ok((agent.join().expect("the build does not panic")?, simulators))
    })?;
    let output =
        std::path::absolute(options.output.clone().unwrap_or_else(|| tools::target().join("packages")))?;
    fs::create_dir_all(&output).with_context(|| format!("could not create {}", output.display()))?;
    let stage = Stage::create(&binary, &simulators, options)?;
    let publish = |format: &Format| {
        let built = match format {
            Format::Deb => formats::deb(&stage, options),
            Format::Rpm => formats::rpm(&stage, options),
            Format::Tar => formats::tarball(&stage, options),
        }?;
        let package = output.join(built.file_name().context("the package has no file name")?);
        fs::copy(&built, &package).with_context(|| format!("could not write {}", package.display()))?;
        Ok(package)
    };
    options.format.iter().map(publish).collect()
}

#[cfg(test)]
mod tests {
    /// systemd has no way to share settings between a unit and a template, so the files repeat them.
    #[test]
    fn templates_differ_from_the_plain_units_only_by_the_instance() {
        for name in ["primacy", "primacy-etcd", "primacy-proxy"] {
            let read = |suffix| {
                std::fs::read_to_string(crate::tools::sources().join(format!("systemd/{name}{suffix}")))
                    .unwrap()
            };
            let template = read("@.service");
            assert!(template.contains("%i.yml") && !template.contains("primacy.yml"));
            let plain =
                template.replace(" (%i)", "").replace("@%i", "").replace("-%i", "").replace("%i", "primacy");
            assert_eq!(plain, read(".service"));
        }
    }
}
