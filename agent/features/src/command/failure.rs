//! Exit codes, and the error type of all commands.

use primacy_member::host::escape::notify;
use primacy_member::http;
use primacy_store::StoreError;
use primacy_store::records::dynamic_config::ChangeError;
use std::fmt::Display;

/// The exit code of a command. clap also exits with 2, for an invalid command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// The command succeeded.
    Done = 0,
    /// The command was refused or failed.
    NotDone = 1,
    /// `doctor` has made a critical finding.
    Critical = 2,
    /// The request may or may not have taken effect.
    Unknown = 3,
    /// Neither the store nor a member could be reached.
    Unreachable = 4,
}

/// The exit code and message of a failed command.
#[derive(Debug)]
pub struct Failure(pub Code, pub String);

impl Failure {
    /// A failure with exit code 1. An `anyhow` error is shown with its causes.
    pub fn not_done(message: impl Display) -> Failure {
        Failure(Code::NotDone, format!("{message:#}"))
    }

    /// A read from the store has failed.
    pub fn unreachable(error: StoreError) -> Failure {
        Failure(Code::Unreachable, format!("cannot read from the store: {error}"))
    }

    /// A write to the store has failed, or its outcome is unknown.
    pub fn write_failed(error: StoreError) -> Failure {
        Failure(if error.may_be_applied() { Code::Unknown } else { Code::Unreachable }, error.to_string())
    }

    /// A request to the member at `endpoint` got no response.
    pub fn request_failed(endpoint: impl Display, error: http::Error) -> Failure {
        match error {
            http::Error::NotSent(why) => {
                Failure(Code::Unreachable, format!("cannot reach the agent at {endpoint}: {why}"))
            }
            http::Error::Unknown(why) => {
                Failure(Code::Unknown, format!("{endpoint}: {why}; the request may still be in progress"))
            }
        }
    }

    /// Prints the message to stderr and returns the exit code.
    pub fn report(self) -> Code {
        notify(&format!("primacy: {}", self.1));
        self.0
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Failure {
        Failure::not_done(error)
    }
}

impl From<ChangeError> for Failure {
    fn from(error: ChangeError) -> Failure {
        let code = if matches!(error, ChangeError::Store(_)) { Code::Unknown } else { Code::NotDone };
        Failure(code, error.to_string())
    }
}
