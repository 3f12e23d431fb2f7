//! Errors, classified by whether the request may have changed the store.

use std::error::Error as StdError;

use tonic::{Code, ConnectError, Status};

use crate::Endpoint;

/// The reason why a call failed, and whether its request may have been applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request was **not sent**, so it was not and will not be applied.
    ///
    /// The connection was refused or timed out, the member's cluster ID is unknown or wrong, or the deadline
    /// had already passed.
    #[error("etcd {endpoint}: not sent: {reason}")]
    NotSent {
        /// The member that was tried.
        endpoint: Endpoint,
        /// The reason why the request was not sent.
        reason: String,
    },
    /// There was no definitive response: the request **may have been applied, or may be applied later**, for
    /// example when a frozen member resumes and processes its socket buffer.
    ///
    /// A read that shows the write proves that it was applied, but a read that does not show it proves
    /// nothing. The request is ruled out only when a later transaction changes a key that it compares. A
    /// write that must not be applied late therefore needs a condition (hazard F24).
    #[error("etcd {endpoint}: outcome unknown: {cause}")]
    Unknown {
        /// The member that was tried.
        endpoint: Endpoint,
        /// The timeout or error that occurred instead of a response.
        cause: Cause,
    },
    /// etcd rejected the request, and **nothing changed**. It would be rejected again unless the store's
    /// state changes.
    #[error("etcd {endpoint}: refused: {message}")]
    Refused {
        /// The member that answered.
        endpoint: Endpoint,
        /// The kind of refusal, e.g. `NotFound` for an unknown lease, `OutOfRange` for a compacted revision.
        code: Code,
        /// etcd's message.
        message: String,
    },
}

impl Error {
    /// Whether the request may have changed the store, or may do so later.
    pub fn may_be_applied(&self) -> bool {
        matches!(self, Error::Unknown { .. })
    }

    /// Whether another member may give a definitive response. This does not mean that repeating a write is
    /// safe; see [`Error::Unknown`].
    pub fn is_retriable(&self) -> bool {
        !matches!(self, Error::Refused { .. })
    }

    /// Whether etcd's database has reached its quota. No member accepts writes until an operator frees space.
    pub fn is_out_of_space(&self) -> bool {
        let Error::Unknown { cause: Cause::Status { code, message }, .. } = self else { return false };
        *code == Code::ResourceExhausted && message.contains("database space exceeded")
    }

    /// Whether the member has discarded the write before adding it to its Raft log, as a leader does during a handover.
    pub(crate) fn is_dropped_proposal(&self) -> bool {
        let Error::Unknown { cause: Cause::Status { code, message }, .. } = self else { return false };
        *code == Code::Unknown && message == "raft proposal dropped"
    }

    /// Converts the error of a preparatory step, such as a login, into [`Error::NotSent`] for the request
    /// that was to follow.
    pub(crate) fn into_not_sent(self) -> Error {
        let (endpoint, reason) = match self {
            Error::NotSent { endpoint, reason } => (endpoint, reason),
            Error::Unknown { endpoint, cause } => (endpoint, cause.to_string()),
            Error::Refused { endpoint, message, .. } => (endpoint, message),
        };
        Error::NotSent { endpoint, reason }
    }

    pub(crate) fn from_status(endpoint: Endpoint, status: Status) -> Error {
        if let Some(reason) = connect_failure(&status) {
            return Error::NotSent { endpoint, reason };
        }
        let code = status.code();
        let message = status.message().to_owned();
        if is_refusal(code, &message) {
            return Error::Refused { endpoint, code, message };
        }
        Error::Unknown { endpoint, cause: Cause::Status { code, message: or_source(message, &status) } }
    }
}

/// The reason why the outcome of a request is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// No response arrived before the attempt's timeout or the caller's deadline.
    #[error("the request timed out")]
    Timeout,
    /// The connection broke, the response was malformed, or the member returned an error that leaves the
    /// outcome open, such as a leader change.
    #[error("{message} ({code:?})")]
    Status {
        /// The gRPC code. It is `Unknown` for most broken connections, and for some errors that etcd does not
        /// classify.
        code: Code,
        /// The accompanying message.
        message: String,
    },
}

/// The error for a response that lacks a required field. The request may still have been applied.
pub(crate) fn malformed(defect: &str) -> Status {
    Status::internal(format!("malformed response: {defect}"))
}

/// Whether etcd itself reports that the request was not and will not be applied.
///
/// The code alone is not enough, because tonic produces some of the same codes: for example `OutOfRange` for
/// an oversized response to a request that was applied. etcd's own messages start with `etcdserver: `.
///
/// `ResourceExhausted` is deliberately absent, because a member over its space quota applies the write and
/// **then** reports "database space exceeded". So are `Unavailable` and `Unknown`, the usual codes of
/// timeouts (hazard F29).
fn is_refusal(code: Code, message: &str) -> bool {
    let definitive = matches!(
        code,
        Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::Unauthenticated
    );
    definitive && message.starts_with("etcdserver: ")
}

/// The underlying error, if the request failed because no connection could be established.
fn connect_failure(status: &Status) -> Option<String> {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return Some(innermost(error));
        }
        source = error.source();
    }
    None
}

fn innermost(mut error: &dyn StdError) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// Appends the underlying error, because tonic's own message is often just "transport error".
fn or_source(message: String, status: &Status) -> String {
    match status.source() {
        Some(source) => format!("{message}: {}", innermost(source)),
        None => message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classify(code: Code, message: &str) -> Error {
        let endpoint = "a:1".parse().expect("an endpoint");
        Error::from_status(endpoint, Status::new(code, message))
    }

    #[test]
    fn etcd_rejections_are_definitive() {
        for code in [Code::NotFound, Code::InvalidArgument, Code::OutOfRange, Code::FailedPrecondition] {
            let error = classify(code, "etcdserver: no");
            assert!(matches!(error, Error::Refused { .. }), "{error}");
            assert!(!error.may_be_applied() && !error.is_retriable());
        }
    }

    #[test]
    fn every_other_code_leaves_the_outcome_open() {
        use Code::*;
        for code in [Unknown, Unavailable, Cancelled, DeadlineExceeded, Aborted, Internal, DataLoss, Ok] {
            assert!(classify(code, "etcdserver: leader changed").may_be_applied(), "{code:?}");
        }
    }

    #[test]
    fn a_member_out_of_space_may_have_applied_the_write() {
        let error = classify(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
        assert!(error.may_be_applied() && error.is_out_of_space());
        assert!(!classify(Code::ResourceExhausted, "etcdserver: too many requests").is_out_of_space());
    }

    #[test]
    fn client_side_error_code_is_not_a_rejection() {
        let error = classify(Code::OutOfRange, "Error, decoded message length too large");
        assert!(error.may_be_applied(), "{error}");
    }
}
