//! The progress of a long operation, as the REST API, the member key and the CLI show it.

use primacy_postgres::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The progress of a clone, rewind or recovery. Unknown values are omitted from the JSON form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressReport {
    /// The description of the operation.
    pub what: String,
    /// The time since the operation began.
    pub seconds: u64,
    /// The bytes processed so far, if the operation counts them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub done_bytes: Option<u64>,
    /// The estimated total bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_bytes: Option<u64>,
    /// `done_bytes` as a percentage of `total_bytes`, rounded down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub percent: Option<u64>,
    /// The WAL position reached, in PostgreSQL's notation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lsn: Option<String>,
    /// The average rate over the last few seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    /// The estimated time left at that rate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eta_seconds: Option<u64>,
}

/// One line: the description, followed by figures such as `42 %, 35 MB/s, 12 s left`.
impl fmt::Display for ProgressReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)?;
        match (self.percent, self.done_bytes) {
            (Some(percent), _) => write!(f, ", {percent} %")?,
            (None, Some(done)) => write!(f, ", {}", Bytes(done))?,
            (None, None) => write!(f, ", for {}", format_duration(self.seconds))?,
        }
        if let Some(lsn) = &self.lsn {
            write!(f, ", at {lsn}")?;
        }
        if let Some(rate) = self.bytes_per_second {
            write!(f, ", {}/s", Bytes(rate))?;
        }
        match self.eta_seconds {
            Some(left) => write!(f, ", {} left", format_duration(left)),
            None => Ok(()),
        }
    }
}

fn format_duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3_600),
    }
}
