//! The record of each step's result, from which an interrupted or failed run is resumed.
//!
//! The file has one JSON object per line and only grows, so that nested and killed runs cannot damage earlier results.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::output::Counts;
use super::steps::Step;
use crate::system::command::capture;
use crate::system::{paths, postgres};

/// Prints the commit, and a hash of the uncommitted changes if there are any.
const DESCRIBE_SOURCE: &str = r#"set -eo pipefail
git rev-parse HEAD
if [ -n "$(git status --porcelain)" ]; then
    { git diff --binary HEAD; git ls-files -z --others --exclude-standard | xargs -0r sha256sum --; } | sha256sum | cut -c 1-16
fi"#;

/// One run of a step. A later run with the same key supersedes it.
#[derive(Deserialize, Serialize)]
struct Entry {
    #[serde(flatten)]
    key: Key,
    passed: usize,
    failed: usize,
    seconds: u64,
}

#[derive(Deserialize, PartialEq, Serialize)]
struct Key {
    /// `None` outside a Git checkout, where no result is reused.
    source: Option<String>,
    step: String,
    /// Distinguishes the two steps of one name.
    full: bool,
    /// The value of `--postgres`.
    postgres: Option<String>,
}

/// The results for the present source.
pub(super) struct Results {
    file: PathBuf,
    repository: PathBuf,
    source: Option<String>,
    pub(super) resume: bool,
}

impl Results {
    /// Opens `target/verify/results.jsonl`. Earlier results are used only with `resume`.
    pub(super) fn open(resume: bool) -> Results {
        Results::at(paths::target().join("verify/results.jsonl"), paths::repository(), resume)
    }

    pub(super) fn at(file: PathBuf, repository: PathBuf, resume: bool) -> Results {
        Results { file, source: describe_source(&repository), repository, resume }
    }

    fn key(&self, step: &Step) -> Key {
        Key {
            source: self.source.clone(),
            step: step.name.to_owned(),
            full: step.is_full(),
            postgres: std::env::var(postgres::VARIABLE).ok(),
        }
    }

    /// The counts and the duration of the step's last run, if it passed and need not run again.
    pub(super) fn reusable(&self, step: &Step) -> Option<(Counts, Duration)> {
        // Later steps need what a required step installs or builds.
        if !self.resume || step.required || self.source.is_none() {
            return None;
        }
        let (text, key) = (fs::read_to_string(&self.file).ok()?, self.key(step));
        let mut entries = text.lines().filter_map(|line| serde_json::from_str::<Entry>(line).ok());
        let last = entries.rfind(|entry| entry.key == key).filter(|entry| entry.failed == 0)?;
        Some((Counts { passed: last.passed, failed: 0 }, Duration::from_secs(last.seconds)))
    }

    /// Appends a result. If the source has changed since the run began, the result belongs to neither version.
    pub(super) fn record(&self, step: &Step, counts: Counts, duration: Duration) -> Result<()> {
        let mut key = self.key(step);
        key.source = key.source.filter(|source| Some(source) == describe_source(&self.repository).as_ref());
        let entry = Entry { key, passed: counts.passed, failed: counts.failed, seconds: duration.as_secs() };
        let line = serde_json::to_string(&entry)? + "\n";
        let append = || {
            fs::create_dir_all(self.file.parent().unwrap_or(&self.file))?;
            OpenOptions::new().create(true).append(true).open(&self.file)?.write_all(line.as_bytes())
        };
        append().with_context(|| format!("could not write {}", self.file.display()))
    }
}

fn describe_source(repository: &Path) -> Option<String> {
    let mut describe = Command::new("bash");
    describe.args(["-c", DESCRIBE_SOURCE]).current_dir(repository);
    Some(capture(describe).ok()?.split_whitespace().collect::<Vec<_>>().join("+"))
}

#[cfg(test)]
mod tests {
    use super::super::steps::Lane;
    use super::*;

    const PASSED: Counts = Counts { passed: 3, failed: 0 };

    #[test]
    fn only_the_last_passed_run_on_the_same_source_is_reused() {
        let directory = std::env::temp_dir().join(format!("primacy-verify-{}", std::process::id()));
        let repository = directory.join("repository");
        fs::create_dir_all(&repository).unwrap();
        let sh = |script: &str| {
            let mut sh = Command::new("sh");
            sh.args(["-ec", script]).current_dir(&repository);
            capture(sh).unwrap();
        };
        let open = |resume| Results::at(directory.join("results.jsonl"), repository.clone(), resume);
        let step = Step::for_test("first", Lane::Foreground, "true");
        let pass = |results: &Results| results.record(&step, PASSED, Duration::from_secs(7)).unwrap();
        let is_reused = || open(true).reusable(&step).is_some();

        pass(&open(false));
        assert!(!is_reused(), "there is no commit to compare");
        sh("git init -q; echo 1 > a; git add a; git -c user.name=t -c user.email=t@localhost commit -qm a");
        pass(&open(false));
        assert_eq!(open(true).reusable(&step), Some((PASSED, Duration::from_secs(7))));
        assert_eq!(open(false).reusable(&step), None);
        assert_eq!(open(true).reusable(&Step::for_test("second", Lane::Foreground, "true")), None);
        for edit in ["echo 2 > a", "echo 1 > untracked", "echo 2 > untracked"] {
            sh(edit);
            assert!(!is_reused(), "{edit}");
            pass(&open(false));
            assert!(is_reused(), "{edit}");
        }
        open(false).record(&step, Counts { passed: 2, failed: 1 }, Duration::ZERO).unwrap();
        assert!(!is_reused(), "the last run failed");
        let edited_meanwhile = open(false);
        sh("echo 3 > a");
        pass(&edited_meanwhile);
        sh("echo 2 > a");
        assert!(!is_reused(), "the step may have seen another source");
        fs::remove_dir_all(directory).unwrap();
    }
}
