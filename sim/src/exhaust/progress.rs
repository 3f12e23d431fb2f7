//! Saves the progress of `cargo sim exhaust` in a file, so that an interrupted command can resume.

use anyhow::{Context, Result};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The results of one step, or the sum over all steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct StepResults {
    /// The step number.
    pub step: u64,
    /// The number of runs.
    pub runs: u64,
    /// The number of runs that differed from the scenario without extra faults.
    pub changed: u64,
    /// The number of runs that ended waiting for an operator.
    pub flagged: u64,
    /// The injected faults and the violation of each failed run.
    pub failures: Vec<(String, String)>,
}

/// The progress of one scenario, shared by the worker threads.
pub(super) struct Progress {
    /// `None` if the progress is not saved.
    path: Option<PathBuf>,
    /// The total number of runs.
    expected: u64,
    /// The steps that an earlier invocation completed.
    before: BTreeSet<u64>,
    started: Instant,
    shared: Mutex<Shared>,
}

struct Shared {
    file: Box<dyn Write + Send>,
    total: StepResults,
    /// The number of runs in this invocation.
    runs: u64,
    last_report: Instant,
}

impl Progress {
    /// Opens the progress file of a scenario. Saved progress is discarded if it has another key or was
    /// written by another build of this program.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(super) fn open(
        directory: Option<&Path>,
        name: &str,
        key: &str,
        no_resume: bool,
        expected: u64,
    ) -> Result<Progress> {
        let key = &format!("{key} {:x}", executable_hash()?);
        let path = directory.map(|directory| directory.join(format!("{name}.jsonl")));
        let old = path.as_ref().and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default();
        let mut lines = old.lines();
        let same = lines.next() == Some(key) && !no_resume;
        // The last line may be incomplete.
        let results: Vec<StepResults> =
            lines.filter(|_| same).filter_map(|line| serde_json::from_str(line).ok()).collect();
        let mut file: Box<dyn Write + Send> = match directory.zip(path.as_ref()) {
            Some((directory, path)) => Box::new(
                fs::create_dir_all(directory)
                    // Another command may still be writing to the old file.
                    .and_then(|()| remove(path))
                    .and_then(|()| File::create(path))
                    .with_context(|| format!("write {}", path.display()))?,
            ),
            None => Box::new(io::sink()),
        };
        writeln!(file, "{key}")?;
        let (mut total, mut before) = (StepResults::default(), BTreeSet::new());
        for one in results {
            writeln!(file, "{}", serde_json::to_string(&one)?)?;
            before.insert(one.step);
            total.add(one);
        }
        if !before.is_empty() {
            println!("resuming: {} of {expected} runs are already done", total.runs);
        }
        let shared = Shared { file, total, runs: 0, last_report: Instant::now() };
        Ok(Progress { path, expected, before, started: Instant::now(), shared: Mutex::new(shared) })
    }

    /// Whether an earlier invocation completed this step.
    pub(super) fn has(&self, step: u64) -> bool {
        self.before.contains(&step)
    }

    /// Saves the results of a step, and periodically prints the progress.
    ///
    /// # Panics
    /// The file cannot be written.
    pub(super) fn record(&self, results: &StepResults) {
        let mut shared = self.shared.lock().expect("another worker panicked");
        let line = serde_json::to_string(results).expect("numbers and strings always serialize");
        writeln!(shared.file, "{line}").expect("cannot write the progress file");
        shared.runs += results.runs;
        shared.total.add(results.clone());
        let pause = Duration::from_secs(if io::stderr().is_terminal() { 1 } else { 30 });
        if shared.last_report.elapsed() >= pause {
            shared.last_report = Instant::now();
            eprintln!("{}", self.status_line(&shared));
        }
    }

    fn status_line(&self, shared: &Shared) -> String {
        let left = self.expected.saturating_sub(shared.total.runs);
        let seconds = self.started.elapsed().as_secs_f64() * left as f64 / shared.runs.max(1) as f64;
        let (runs, expected, failed) = (shared.total.runs, self.expected, shared.total.failures.len());
        format!("{runs} of {expected} runs, {failed} failed, about {seconds:.0} s left")
    }

    /// Deletes the progress file and returns the total.
    ///
    /// # Errors
    /// The file cannot be deleted.
    pub(super) fn finish(self) -> Result<StepResults> {
        self.path.as_deref().map(remove).transpose()?;
        Ok(self.shared.into_inner().expect("another worker panicked").total)
    }
}

impl StepResults {
    fn add(&mut self, other: StepResults) {
        self.runs += other.runs;
        self.changed += other.changed;
        self.flagged += other.flagged;
        self.failures.extend(other.failures);
    }
}

/// Deletes a progress file, unless it does not exist.
fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// A hash of the running executable, which identifies the build.
fn executable_hash() -> Result<u64> {
    let own = std::env::current_exe().and_then(fs::read).context("read this program")?;
    let mut hasher = DefaultHasher::new();
    own.hash(&mut hasher);
    Ok(hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resumes_only_matching_progress() {
        let directory = std::env::temp_dir().join(format!("primacy-exhaust-{}", std::process::id()));
        let open = |key, no_resume| Progress::open(Some(&directory), "x", key, no_resume, 9).unwrap();
        let failures = vec![("0: store down".into(), "I1".into())];
        let one = StepResults { step: 3, runs: 4, changed: 2, flagged: 1, failures };
        let progress = open("a", false);
        progress.record(&one);
        drop(progress);
        // Simulate a kill in the middle of a write.
        let path = directory.join("x.jsonl");
        let cut = fs::read_to_string(&path).unwrap() + "{\"step\":4,\"ru";
        fs::write(&path, cut).unwrap();
        let again = open("a", false);
        assert!(again.has(3) && !again.has(4));
        assert_eq!(again.shared.lock().unwrap().total, StepResults { step: 0, ..one.clone() });
        drop(again);
        assert!(!open("b", false).has(3));
        open("a", false).record(&one);
        assert!(!open("a", true).has(3));
        assert_eq!(open("a", true).finish().unwrap(), StepResults::default());
        fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn concurrent_commands_keep_their_own_results() {
        let directory = std::env::temp_dir().join(format!("primacy-exhaust-twice-{}", std::process::id()));
        let open = |key| Progress::open(Some(&directory), "x", key, false, 9).unwrap();
        let runs = |runs| StepResults { runs, ..StepResults::default() };
        let (first, second) = (open("a"), open("b"));
        first.record(&runs(1));
        drop(second);
        assert_eq!(open("b").finish().unwrap(), runs(0));
        assert_eq!(first.finish().unwrap(), runs(1));
        fs::remove_dir_all(&directory).unwrap();
    }
}
