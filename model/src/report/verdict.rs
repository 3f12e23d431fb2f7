//! The verdict of a check.

use serde::Serialize;

/// The result of one world, or of all worlds together. A later variant takes precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    /// Every reachable state was explored, and every property holds.
    Proved,
    /// The worlds that `--within` had time to start are proved, and the others were not checked.
    Partial,
    /// A search reached a limit before it found a violation.
    Incomplete,
    /// A property does not hold, or the number of states has changed.
    Failed,
}

impl Verdict {
    /// The exit code of the command. 2 is for bad input.
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Verdict::Proved | Verdict::Partial => 0,
            Verdict::Failed => 1,
            Verdict::Incomplete => 3,
        }
    }
}
