//! Counts and prints the results of a series of checks.

use std::fmt;

use anyhow::Result;

/// The error of a check that cannot run in this environment, with the reason.
#[derive(Debug)]
pub struct Skipped(pub String);

impl fmt::Display for Skipped {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Skipped {}

/// Counts of passed, failed and skipped checks.
#[derive(Default)]
pub struct Tally {
    /// The number of checks that passed.
    pub passed: usize,
    /// The number of checks that failed.
    pub failed: usize,
    /// The number of checks that did not run.
    pub skipped: usize,
}

impl Tally {
    /// Prints and counts the result of one check.
    pub fn log(&mut self, name: &str, result: Result<String>) {
        match result {
            Ok(detail) => {
                self.passed += 1;
                println!("passed  {name}: {detail}");
            }
            Err(error) if error.is::<Skipped>() => {
                self.skipped += 1;
                println!("skipped {name}: {error}");
            }
            Err(error) => {
                self.failed += 1;
                println!("FAILED  {name}: {error:#}");
            }
        }
    }
}
