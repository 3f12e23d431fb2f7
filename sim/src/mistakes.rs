//! The former interface of [`crate::bugs`], kept for existing callers.

#![allow(deprecated, missing_docs)]

use crate::bugs::{self, Bug, Workspace};
use anyhow::{Context, Result};
use std::path::PathBuf;

pub use crate::bugs::{Catch, RULES, command, commit};

#[deprecated(note = "renamed to `bugs::Checker`")]
pub type Net = bugs::Checker;

#[deprecated(note = "renamed to `bugs::Options`")]
pub type Choice = bugs::Options;

#[deprecated(note = "renamed to `bugs::rotation`")]
pub fn lot() -> usize {
    bugs::rotation()
}

#[deprecated(note = "use `bugs::Bug`")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mistake {
    pub name: String,
    pub what: String,
    pub stands_for: String,
    pub catch: Vec<String>,
    pub blind: Option<String>,
    pub patch: PathBuf,
}

impl Mistake {
    pub fn concerns(&self, net: &Net) -> bool {
        self.catch.iter().any(|name| name == net.name)
    }
}

#[deprecated(note = "use `bugs::all`")]
pub fn all() -> Result<Vec<Mistake>> {
    let convert = |bug: Bug| {
        let reasons = bug.missed_by.iter().map(|(checker, reason)| format!("{checker}: {reason}"));
        let (patch, blind) = (bug.path(), reasons.reduce(|all, next| format!("{all}; {next}")));
        Mistake {
            name: bug.name,
            what: bug.description,
            stands_for: bug.breaks,
            catch: bug.caught_by,
            blind,
            patch,
        }
    };
    Ok(bugs::all()?.into_iter().map(convert).collect())
}

#[deprecated(note = "use `bugs::command`")]
pub struct Scratch(Workspace);

impl Scratch {
    pub fn open() -> Result<Scratch> {
        Workspace::open().map(Scratch)
    }

    pub fn prepare(&self, mistake: &Mistake) -> Result<()> {
        let bug = bugs::all()?.into_iter().find(|bug| bug.is_named(&mistake.name));
        self.0.inject_active(&bug.with_context(|| format!("no bug named {} in sim/bugs", mistake.name))?)
    }

    pub fn build(&self, package: &str) -> Result<PathBuf> {
        self.0.build(package)
    }
}
