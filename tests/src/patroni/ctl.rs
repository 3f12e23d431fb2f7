//! Definitions shared by the checks that run patronictl or parse its output format.

use serde::Deserialize;

/// Debian's Python, which the package python3-pip belongs to. Another Python may come first in `PATH`.
pub(crate) const PYTHON: &str = "/usr/bin/python3";

/// A member in the output of `patronictl list --format json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Member {
    pub(crate) member: String,
    pub(crate) role: String,
    pub(crate) state: String,
}
