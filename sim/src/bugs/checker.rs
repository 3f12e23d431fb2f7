//! Runs the simulator, the model checker or the core's tests against one injected bug.

use super::workspace::{VARIABLE, Workspace};
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Command, Output};

/// A program or test suite that must catch injected bugs.
#[derive(Clone, Copy, Debug)]
pub struct Checker {
    /// Its name in the `caught_by` list of a bug.
    pub name: &'static str,
    /// Its package, which is also the name of its program.
    pub package: &'static str,
    /// The arguments that make the program stop at the first violation; `None` runs the package's tests instead.
    pub arguments: Option<&'static [&'static str]>,
}

/// The core's tests, which drive one node input by input. They cover bugs that no simulated cluster provokes.
pub const RULES: Checker = Checker { name: "rules", package: "primacy-core", arguments: None };

/// A checker's report of a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Catch {
    /// The violated invariant, `assertion` for one of the core's own checks, or the number of failed tests.
    pub by: String,
    /// The cost of the search, such as a number of seeds or states.
    pub after: String,
    /// The violation's message, or the first failed test.
    pub what: String,
}

/// A catch and the case that reproduces it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Detection {
    /// A seed, a saved plan, a model world or a test name, depending on the checker.
    pub case: String,
    pub catch: Catch,
}

/// A checker built from the copy that contains the bugs.
pub(super) struct Runner {
    pub checker: Checker,
    programs: Vec<PathBuf>,
    /// The cases that have passed with no bug active.
    controlled: BTreeSet<String>,
}

impl Runner {
    pub(super) fn build(checker: Checker, workspace: &Workspace) -> Result<Runner> {
        let programs = match checker.arguments {
            Some(_) => vec![workspace.build(checker.package)?],
            None => workspace.build_tests(checker.package)?,
        };
        Ok(Runner { checker, programs, controlled: BTreeSet::new() })
    }

    /// Runs one case, or searches all cases, with `bug` active. Fails if no violation is reported.
    pub(super) fn detect(&self, bug: &str, case: Option<&str>) -> Result<Detection> {
        let outputs = self.run(bug, case)?;
        let join = |stream: fn(&Output) -> &Vec<u8>| -> String {
            outputs.iter().map(|output| String::from_utf8_lossy(stream(output))).collect()
        };
        let (stdout, stderr) = (join(|output| &output.stdout), join(|output| &output.stderr));
        let detection = match self.checker.arguments {
            Some(_) => parse_violation(&stdout, &stderr)?,
            None => parse_test_failure(&stdout),
        };
        let last_line = stdout.lines().rfind(|line| !line.is_empty()).unwrap_or_default();
        detection.with_context(|| format!("not caught: {last_line} {}", tail(&stderr)))
    }

    /// The control run: `case` must pass with no bug active, or its failure says nothing about the bug.
    pub(super) fn control(&mut self, case: &str) -> Result<()> {
        if !self.controlled.contains(case) {
            for output in self.run("", Some(case))? {
                let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
                ensure!(
                    output.status.success(),
                    "case {case} also fails with no bug active: {}",
                    tail(&text)
                );
            }
            self.controlled.insert(case.to_owned());
        }
        Ok(())
    }

    fn run(&self, bug: &str, case: Option<&str>) -> Result<Vec<Output>> {
        let arguments = self.checker.arguments_for(case);
        let run = |program: &PathBuf| {
            // The property tests find their bugs within some seeds, and each search runs all tests.
            let output = Command::new(program)
                .args(&arguments)
                .env(VARIABLE, bug)
                .env("PROPTEST_CASES", "128")
                .env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1")
                .output();
            output.with_context(|| format!("could not run {}", program.display()))
        };
        self.programs.iter().map(run).collect()
    }
}

impl Checker {
    /// The command line for one case, or for the whole search.
    fn arguments_for(&self, case: Option<&str>) -> Vec<String> {
        let mut arguments: Vec<_> =
            self.arguments.unwrap_or_default().iter().map(|it| it.to_string()).collect();
        let Some(case) = case else { return arguments };
        if self.arguments.is_none() {
            arguments.extend(["--exact".into(), case.into()]);
        } else if let Some(seeds) = arguments.iter_mut().skip_while(|it| *it != "--seeds").nth(1) {
            match case.parse::<u64>() {
                Ok(seed) => *seeds = format!("{seed}..{}", seed + 1),
                Err(_) => arguments = ["replay", "--first", case].map(String::from).into(),
            }
        } else {
            arguments.push(case.into());
        }
        arguments
    }
}

/// Reads the report of the simulator or the model checker; the format is in the parent module's documentation.
fn parse_violation(stdout: &str, stderr: &str) -> Result<Option<Detection>> {
    let parse = |line: &str| {
        let (head, what) = line.strip_prefix("caught by ")?.split_once(": ")?;
        let (by, after) = head.split_once(" after ")?;
        Some(Catch { by: by.into(), after: after.into(), what: what.into() })
    };
    let Some(catch) = stdout.lines().find_map(parse) else { return Ok(None) };
    let world = [" in world ", " of plan "].iter().find_map(|marker| Some(catch.after.split_once(marker)?.1));
    let mut numbers =
        stderr.rsplit("seed ").filter_map(|rest| rest.split(|c: char| !c.is_ascii_digit()).next());
    let Some(case) = world.or_else(|| numbers.find(|digits| !digits.is_empty())) else {
        bail!("the checker reported a violation, but neither its world nor its seed");
    };
    Ok(Some(Detection { case: case.to_owned(), catch }))
}

/// Reads the output of test programs. The first failed test is the case.
fn parse_test_failure(stdout: &str) -> Option<Detection> {
    let failed: Vec<_> =
        stdout.lines().filter_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED")).collect();
    let case = failed.first()?.trim_end_matches(" - should panic").to_owned();
    let count = |line: &str| line.strip_prefix("running ")?.split(' ').next()?.parse::<usize>().ok();
    let by = format!("{} of {} tests", failed.len(), stdout.lines().filter_map(count).sum::<usize>());
    Some(Detection { catch: Catch { by, after: "one run".into(), what: case.clone() }, case })
}

/// The last 30 lines of `text`.
fn tail(text: &str) -> String {
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(30)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_violation_with_its_seed_or_world() {
        let line = "caught by I1 after 2 seeds, 640 virtual s: x: a, b";
        let catch = Catch { by: "I1".into(), after: "2 seeds, 640 virtual s".into(), what: "x: a, b".into() };
        assert_eq!(
            parse_violation(line, "Error: seed 17 fails").unwrap(),
            Some(Detection { case: "17".into(), catch })
        );
        assert!(parse_violation(line, "").is_err());
        let line = "caught by I1 after 9 states, 2 steps in world key: x";
        assert_eq!(parse_violation(line, "").unwrap().unwrap().case, "key");
        assert_eq!(parse_violation("nothing caught in 2 seeds", "").unwrap(), None);
    }

    #[test]
    fn a_failed_test_is_a_catch() {
        let stdout = "running 1 test\ntest x ... ok\n\nrunning 440 tests\ntest a::b ... ok\ntest a::c ... FAILED\ntest a::d ... FAILED\n";
        let catch = Catch { by: "2 of 441 tests".into(), after: "one run".into(), what: "a::c".into() };
        assert_eq!(parse_test_failure(stdout), Some(Detection { case: "a::c".into(), catch }));
        assert_eq!(parse_test_failure("running 441 tests\ntest a::b ... ok\n"), None);
        assert_eq!(parse_test_failure(""), None);
    }

    #[test]
    fn narrows_the_command_line_to_one_case() {
        let line = |arguments, case| Checker { arguments, ..RULES }.arguments_for(case).join(" ");
        assert_eq!(line(Some(&["sweep", "--seeds", "0..9"]), None), "sweep --seeds 0..9");
        assert_eq!(line(Some(&["sweep", "--seeds", "0..9"]), Some("4")), "sweep --seeds 4..5");
        assert_eq!(line(Some(&["sweep", "--seeds", "0..9"]), Some("seed-4")), "replay --first seed-4");
        assert_eq!(line(Some(&["check"]), Some("key")), "check key");
        assert_eq!(line(None, Some("a::b")), "--exact a::b");
    }

    #[test]
    fn control_run_rejects_a_case_that_fails_without_a_bug() {
        let runner = |program: &str| Runner {
            checker: RULES,
            programs: vec![program.into()],
            controlled: BTreeSet::new(),
        };
        assert!(runner("true").control("a").is_ok());
        assert!(runner("false").control("a").unwrap_err().to_string().contains("no bug active"));
    }
}
