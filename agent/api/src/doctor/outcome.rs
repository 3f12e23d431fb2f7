//! The result of one check for one subject.

use serde::Serialize;

/// The verdict of a check, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The check does not apply, or the operator has excluded it.
    Skipped,
    /// The check ran and found no problem.
    Ok,
    /// The check could not run.
    Unknown,
    /// The cluster works, but is at risk.
    Warning,
    /// The cluster or its data is affected now, or will be within days.
    Critical,
}

impl Verdict {
    /// The name in text output.
    pub fn label(self) -> &'static str {
        match self {
            Verdict::Skipped => "SKIPPED",
            Verdict::Ok => "OK",
            Verdict::Unknown => "UNKNOWN",
            Verdict::Warning => "WARNING",
            Verdict::Critical => "CRITICAL",
        }
    }
}

/// One line of the report. The field names are those of `-o json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Outcome {
    /// The check's stable identifier, such as `etcd.fsync`.
    pub id: &'static str,
    /// The verdict.
    pub status: Verdict,
    /// The member or etcd member concerned; `None` for the whole cluster.
    pub subject: Option<String>,
    /// The observation, or the reason why there is none.
    pub message: String,
    /// The action that resolves a warning or a critical finding.
    pub remedy: Option<String>,
    /// The text output shows it even if the check has passed.
    #[serde(skip)]
    pub is_notable: bool,
}

impl Outcome {
    fn new(status: Verdict, message: impl Into<String>) -> Outcome {
        Outcome { id: "", status, subject: None, message: message.into(), remedy: None, is_notable: false }
    }

    pub(super) fn skipped(reason: impl Into<String>) -> Outcome {
        Outcome::new(Verdict::Skipped, reason)
    }

    pub(super) fn ok(message: impl Into<String>) -> Outcome {
        Outcome::new(Verdict::Ok, message)
    }

    pub(super) fn notable(message: impl Into<String>) -> Outcome {
        Outcome { is_notable: true, ..Outcome::ok(message) }
    }

    pub(super) fn unknown(reason: impl Into<String>) -> Outcome {
        Outcome::new(Verdict::Unknown, reason)
    }

    pub(super) fn warning(message: impl Into<String>, remedy: impl Into<String>) -> Outcome {
        Outcome { remedy: Some(remedy.into()), ..Outcome::new(Verdict::Warning, message) }
    }

    pub(super) fn critical(message: impl Into<String>, remedy: impl Into<String>) -> Outcome {
        Outcome::warning(message, remedy).critical_if(true)
    }

    pub(super) fn critical_if(self, is_critical: bool) -> Outcome {
        if is_critical { Outcome { status: Verdict::Critical, ..self } } else { self }
    }

    pub(super) fn about(self, subject: &str) -> Outcome {
        Outcome { subject: Some(subject.to_owned()), ..self }
    }
}
