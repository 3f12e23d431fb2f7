//! Counts and prints the results of a series of checks.

use anyhow::Result;

/// Counts of passed and failed checks.
#[derive(Default)]
pub struct Tally {
    /// The number of checks that passed.
    pub passed: usize,
    /// The number of checks that failed.
    pub failed: usize,
}

impl Tally {
    /// Prints and counts the result of one check.
    pub fn log(&mut self, name: &str, result: Result<String>) {
        match result {
            Ok(detail) => {
                self.passed += 1;
                println!("passed  {name}: {detail}");
            }
            Err(error) => {
                self.failed += 1;
                println!("FAILED  {name}: {error:#}");
            }
        }
    }
}
