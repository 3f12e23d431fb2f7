//! Runs one step, with its output going to a log file.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::failures::{self, Failure};
use super::output::{self, Counts};
use super::steps::{Action, Step};
use crate::system::command::cargo;
use crate::system::{packages, paths, postgres, processes};

/// The interval between progress lines of a running step.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// The minimum number of test threads. Tests with a real PostgreSQL or etcd mostly wait, so one thread per core would
/// leave a small machine idle.
const MIN_TEST_THREADS: usize = 4;

/// Runs `step`, printing its progress and its result through `report`. `resume` is passed on to a nested run.
pub(super) fn execute(step: &Step, resume: bool, report: &dyn Fn(&str)) -> (Counts, Vec<Failure>) {
    let (started, log) = (Instant::now(), log_path(step));
    report("started");
    let result = perform(step, resume, &log, report);
    let (text, seconds) = (read(&log), started.elapsed().as_secs_f64());
    let counts = output::count(result.is_ok(), &text);
    let Err(error) = result else {
        report(&format!("{} passed in {seconds:.1} s", counts.passed));
        return (counts, Vec::new());
    };
    let excerpt: String = output::excerpt(&text).iter().map(|line| format!("  | {line}\n")).collect();
    report(&format!("FAILED after {seconds:.1} s: {error:#}\n{excerpt}  full output: {}", log.display()));
    (counts, failures::find(step, &format!("{error:#}"), &text))
}

/// The step's log file. Runs with an explicitly chosen PostgreSQL version have separate logs.
pub(super) fn log_path(step: &Step) -> PathBuf {
    let major = std::env::var_os(postgres::VARIABLE).and_then(|_| postgres::major().ok());
    let suffix = major.map(|major| format!("-{major}")).unwrap_or_default();
    paths::target().join("verify").join(format!("{}{suffix}.log", step.name))
}

fn read(log: &Path) -> String {
    String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned()
}

fn perform(step: &Step, resume: bool, log: &Path, report: &dyn Fn(&str)) -> Result<()> {
    fs::create_dir_all(log.parent().context("the log path has no directory")?)?;
    let file = File::create(log).with_context(|| format!("could not create {}", log.display()))?;
    let mut command = match step.action {
        Action::InstallPackages => return packages::install_for_verify().map(drop),
        Action::Run(line) if resume && line.starts_with("@verify") => parse(&format!("{line} --resume")),
        Action::Run(line) => parse(line),
        Action::Prepare(prepare) => prepare()?,
    };
    command.envs([
        ("CARGO_TERM_COLOR", "never"),
        ("NO_COLOR", "1"),
        ("TERM", "dumb"),
        ("RUST_BACKTRACE", "0"),
    ]);
    if std::env::var_os("RUST_TEST_THREADS").is_none() {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        command.env("RUST_TEST_THREADS", cores.max(MIN_TEST_THREADS).to_string());
    }
    command.current_dir(paths::repository()).stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
    let mut child =
        command.spawn().with_context(|| format!("could not run {}", command.get_program().display()))?;
    let status = wait(&mut child, step.timeout, REPORT_INTERVAL, &|elapsed| {
        let text = read(log);
        let last = text.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or("no output yet");
        report(&format!("running for {} s: {last:.90}", elapsed.as_secs()));
    })?;
    ensure!(status.success(), "{status}");
    Ok(())
}

/// Builds the command for a line of the step table.
fn parse(line: &str) -> Command {
    let mut words = line.split(' ');
    let program = words.next().unwrap_or_default();
    let mut command = match program.strip_prefix('@') {
        Some(built) => Command::new(paths::executable(built)),
        None if program == "cargo" => cargo(),
        None => Command::new(program),
    };
    // The built programs run cargo themselves, so they need the same cleaned environment as a nested cargo.
    for (key, _) in cargo().get_envs().filter(|(_, value)| value.is_none()) {
        command.env_remove(key);
    }
    command.args(words);
    command
}

/// Waits for `child`, calling `tick` after every `interval`. After `timeout`, kills it and all its descendants.
fn wait(
    child: &mut Child,
    timeout: Duration,
    interval: Duration,
    tick: &dyn Fn(Duration),
) -> Result<ExitStatus> {
    let (started, mut next_tick) = (Instant::now(), interval);
    while started.elapsed() < timeout {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        if started.elapsed() >= next_tick {
            tick(started.elapsed());
            next_tick += interval;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    processes::kill_tree(child.id() as i32);
    child.wait()?;
    bail!("timed out after {} s", timeout.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn long_step_reports_progress_and_is_killed_at_its_timeout() {
        let mut child = Command::new("sh").args(["-c", "sleep 30 & wait"]).spawn().unwrap();
        let ticked = Cell::new(false);
        let result = wait(&mut child, Duration::from_millis(300), Duration::ZERO, &|_| ticked.set(true));
        assert!(result.unwrap_err().to_string().starts_with("timed out"));
        assert!(ticked.get() && !child.wait().unwrap().success());
    }
}
