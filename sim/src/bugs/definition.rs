//! The files in `sim/bugs`, one per injected bug.

use super::repository;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The checkers that a bug's file may name.
const CHECKERS: [&str; 3] = ["sim", "model", "rules"];

/// An injected bug, as its file describes it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct Bug {
    /// The file name without its extension.
    #[serde(skip)]
    pub name: String,
    /// The wrong behavior, in one sentence.
    pub description: String,
    /// The rule that the bug breaks.
    pub breaks: String,
    /// The checkers that must catch the bug.
    pub caught_by: Vec<String>,
    /// For each checker that cannot catch the bug, the reason.
    #[serde(default)]
    pub missed_by: BTreeMap<String, String>,
    /// The step of the proved model at which the simulator must catch the bug.
    pub(super) fails_at: Option<String>,
    /// The changes to the sources, all active together.
    #[serde(rename = "edit")]
    pub edits: Vec<Edit>,
}

/// One replacement within a function body.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct Edit {
    /// The function, as `name`, `Type::name` or `module::name`.
    pub function: String,
    /// The tokens to replace. They must occur exactly once.
    pub find: String,
    /// The source text to put in their place.
    pub replace: String,
}

/// Reads all bugs, sorted by name.
///
/// # Errors
/// Fails if a file cannot be read or is invalid.
pub fn all() -> Result<Vec<Bug>> {
    let files = repository::files(&directory()).context("could not list sim/bugs")?;
    let files = files.iter().filter(|file| file.extension().is_some_and(|extension| extension == "toml"));
    let read = |file: &PathBuf| {
        Bug::read(&directory().join(file)).with_context(|| format!("invalid sim/bugs/{}", file.display()))
    };
    let mut bugs = files.map(read).collect::<Result<Vec<_>>>()?;
    bugs.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(bugs)
}

pub(super) fn directory() -> PathBuf {
    repository::root().join("sim/bugs")
}

impl Bug {
    fn read(path: &Path) -> Result<Bug> {
        Bug::parse(&path.file_stem().unwrap_or_default().to_string_lossy(), &fs::read_to_string(path)?)
    }

    fn parse(name: &str, text: &str) -> Result<Bug> {
        let bug = Bug { name: name.to_owned(), ..toml::from_str(text)? };
        ensure!(!bug.edits.is_empty(), "at least one [[edit]] is required");
        ensure!(!bug.caught_by.is_empty(), "caught_by must name at least one checker");
        for checker in bug.caught_by.iter().chain(bug.missed_by.keys()) {
            ensure!(CHECKERS.contains(&&**checker), "unknown checker {checker}; use {}", CHECKERS.join(", "));
        }
        Ok(bug)
    }

    /// The file that defines this bug.
    pub fn path(&self) -> PathBuf {
        directory().join(format!("{}.toml", self.name))
    }

    /// Whether the checker of this name must catch the bug.
    pub(crate) fn is_caught_by(&self, checker: &str) -> bool {
        self.caught_by.iter().any(|name| name == checker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "description = 'd'\nbreaks = 'b'\ncaught_by = ['sim']\n\
                         [[edit]]\nfunction = 'f'\nfind = 'a'\nreplace = 'b'\n";

    #[test]
    fn rejects_files_that_would_never_be_checked() {
        assert!(Bug::parse("x", VALID).unwrap().is_caught_by("sim"));
        for (from, to) in [("['sim']", "[]"), ("['sim']", "['simulator']"), ("[[edit]]", "[[edits]]")] {
            assert!(Bug::parse("x", &VALID.replace(from, to)).is_err(), "{to}");
        }
    }
}
