//! The last line of `run`, `sweep` and `driver`.

use std::process::ExitCode;

#[must_use]
pub(crate) enum Verdict {
    /// Names what has run.
    Passed(String),
    /// Gives the reason.
    Failed(String),
}

impl Verdict {
    pub(crate) fn print(self) -> ExitCode {
        match self {
            Verdict::Passed(runs) => {
                println!("passed: {runs}, no invariant violated");
                ExitCode::SUCCESS
            }
            Verdict::Failed(reason) => {
                println!("FAILED: {reason}");
                ExitCode::FAILURE
            }
        }
    }
}
