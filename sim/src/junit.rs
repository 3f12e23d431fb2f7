//! Writes results as JUnit XML for CI systems.

use anyhow::{Context, Result};
use quick_junit::{NonSuccessKind, Report, TestCase, TestCaseStatus, TestSuite};
use std::path::Path;
use std::time::Duration;

/// One check and its result.
#[derive(Clone, Debug, PartialEq)]
pub struct Case {
    /// The name of the check.
    pub name: String,
    /// The duration in seconds, or `None` if this check was not timed separately.
    pub seconds: Option<f64>,
    /// The failure, if any: a summary line followed by the details.
    pub failure: Option<String>,
}

/// Creates the report's file and its directory, so that a mistake shows before a long run. An existing report is kept.
///
/// # Errors
/// The file cannot be written.
pub fn prepare(path: &Path) -> Result<()> {
    let created = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    let opened = created.and_then(|()| std::fs::File::options().append(true).create(true).open(path));
    opened
        .map(drop)
        .with_context(|| format!("--junit: could not write {}; name a writable file", path.display()))
}

/// Writes the checks of a command to a file.
///
/// # Errors
/// The file cannot be written.
pub fn write(path: &Path, command: &str, cases: &[Case]) -> Result<()> {
    let mut suite = TestSuite::new(command);
    suite.add_test_cases(cases.iter().map(|case| case.to_junit(command)));
    let mut report = Report::new("primacy");
    report.add_test_suite(suite);
    let text = report.to_string().context("serialize the JUnit report")?;
    std::fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

impl Case {
    fn to_junit(&self, command: &str) -> TestCase {
        let status = match &self.failure {
            None => TestCaseStatus::success(),
            Some(text) => {
                let mut status = TestCaseStatus::non_success(NonSuccessKind::Failure);
                status.set_message(text.lines().next().unwrap_or_default()).set_description(text);
                status
            }
        };
        let mut case = TestCase::new(self.name.as_str(), status);
        case.set_classname(command);
        if let Some(seconds) = self.seconds {
            case.set_time(Duration::from_secs_f64(seconds));
        }
        case
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prepares_a_missing_directory_and_refuses_an_impossible_one() {
        let directory = std::env::temp_dir().join(format!("primacy-junit-{}", std::process::id()));
        let path = directory.join("new/report.xml");
        prepare(&path).unwrap();
        write(&path, "sim sweep", &[]).unwrap();
        assert!(prepare(&path.join("below-a-file.xml")).unwrap_err().to_string().starts_with("--junit"));
        std::fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn writes_failures_with_details() {
        let path = std::env::temp_dir().join(format!("primacy-junit-{}.xml", std::process::id()));
        let case = |name: &str, failure: Option<&str>| Case {
            name: name.to_owned(),
            seconds: Some(1.5),
            failure: failure.map(str::to_owned),
        };
        write(&path, "sim sweep", &[case("seeds 0..9", None), case("seed 3", Some("I1: a & b\nall of it"))])
            .unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        for part in [
            r#"<testsuite name="sim sweep" tests="2""#,
            r#"failures="1""#,
            r#"<testcase name="seeds 0..9" classname="sim sweep" time="1.500""#,
            r#"<failure message="I1: a &amp; b">I1: a &amp; b
all of it</failure>"#,
        ] {
            assert!(text.contains(part), "{part}\n{text}");
        }
    }
}
