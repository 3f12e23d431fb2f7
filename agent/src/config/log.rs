//! The `log` section.

use super::errors::Errors;
use super::raw;
use std::path::PathBuf;

/// The format and destination of the agent's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// Whether each line is a JSON object instead of plain text.
    pub json: bool,
    /// The least severe level that is written.
    pub level: tracing::Level,
    /// The log files; `None` to write to stderr.
    pub files: Option<LogFiles>,
}

/// Log files that are rotated by size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFiles {
    /// The directory of the files.
    pub dir: PathBuf,
    /// How many rotated files are kept; 0 disables rotation.
    pub count: usize,
    /// The size in bytes at which the file is rotated; 0 disables rotation.
    pub bytes: u64,
}

pub(super) fn config(log: &raw::Log, errors: &mut Errors) -> Log {
    let json = match log.r#type.as_deref() {
        None | Some("plain") => false,
        Some("json") => true,
        Some(other) => {
            errors.push(format!("log.type: expected plain or json, found {other:?}"));
            false
        }
    };
    let level = match log.level.as_deref().map(str::to_ascii_uppercase).as_deref() {
        None | Some("INFO") => tracing::Level::INFO,
        Some("DEBUG") => tracing::Level::DEBUG,
        Some("WARNING" | "WARN") => tracing::Level::WARN,
        Some("ERROR" | "CRITICAL") => tracing::Level::ERROR,
        Some("TRACE") => tracing::Level::TRACE,
        Some(other) => {
            errors.push(format!("log.level: expected DEBUG, INFO, WARNING or ERROR, found {other:?}"));
            tracing::Level::INFO
        }
    };
    let dir = log.dir.as_ref().filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let files = dir.map(|dir| LogFiles {
        dir,
        count: log.file_num.unwrap_or(4),
        bytes: log.file_size.unwrap_or(25_000_000),
    });
    Log { json, level, files }
}
