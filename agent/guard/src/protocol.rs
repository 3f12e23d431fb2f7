//! Versioned messages between agent and guard. A running guard outlives an upgrade of its agent.
//!
//! The peers of version 1 ignore unknown fields, but close the socket on an unknown message. A later
//! version may therefore add fields freely, and sends a new request only to a guard that has announced support for it.

use crate::watchdog::Margin;
use crate::wire::{Notification, Request, Status};
use serde::{Deserialize, Serialize};

/// The protocol version of this build.
pub const VERSION: u32 = 5;

/// The form of the state that a guard of this build passes to its next program. Increase it if an earlier release would
/// misread the state.
pub(crate) const HANDOVER_FORMAT: u32 = 1;

/// The option of `primacy guard` that prints the handover formats that the program reads, as a JSON array.
pub(crate) const FORMATS_OPTION: &str = "--handover-formats";

fn unversioned() -> u32 {
    1
}

/// A line from the agent.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AgentMessage {
    pub id: u64,
    pub request: Request,
    #[serde(default = "unversioned")]
    pub version: u32,
    /// The time from the kill deadline to the lease deadline, in microseconds. The agent sends it because the
    /// configuration may have changed since the guard started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kill_budget: Option<u64>,
    /// The watchdog's safety margin, which follows the configuration as well.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub margin: Option<Margin>,
    /// Since version 4. At the kill deadline, the guard suspends PostgreSQL and waits briefly for [`Request::Suspend`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspends: bool,
}

/// A line from the guard.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GuardMessage {
    Answer(u64, Response),
    News(Notification),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Response {
    Status {
        #[serde(flatten)]
        status: Status,
        #[serde(default = "unversioned")]
        version: u32,
    },
    Refused(String),
    /// The guard does not know the request. Nothing has changed, and the connection stays open.
    Unsupported {
        version: u32,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{GuardLine, RequestLine};
    use serde_json::{from_str, to_string};

    #[test]
    fn requests_of_version_1_are_read_and_stay_readable_for_its_guards() {
        for line in include_str!("../tests/fixtures/v1-agent.jsonl").lines() {
            let message: AgentMessage = from_str(line).unwrap();
            assert!(
                matches!(
                    message,
                    AgentMessage {
                        request: Request::Status
                            | Request::Look
                            | Request::Arm { .. }
                            | Request::Start(_)
                            | Request::Kill,
                        version: 1,
                        ..
                    }
                ),
                "{line}"
            );
            let sent =
                to_string(&AgentMessage { version: VERSION, kill_budget: Some(1), ..message }).unwrap();
            assert_eq!(to_string(&from_str::<RequestLine>(&sent).unwrap()).unwrap(), line);
        }
    }

    #[test]
    fn requests_of_version_4_are_read_whole() {
        for line in include_str!("../tests/fixtures/v4-agent.jsonl").lines() {
            let message: AgentMessage = from_str(line).unwrap();
            assert!(!matches!(message.request, Request::Unknown(_)), "{line}");
            assert_eq!(to_string(&message).unwrap(), line);
        }
    }

    #[test]
    fn replies_of_version_1_are_read_and_stay_readable_for_its_agents() {
        for line in include_str!("../tests/fixtures/v1-guard.jsonl").lines() {
            let message: GuardMessage = from_str(line).unwrap();
            if let GuardMessage::Answer(_, Response::Status { version, .. }) = &message {
                assert_eq!(*version, 1);
            }
            assert_eq!(
                to_string(&from_str::<GuardLine>(&to_string(&message).unwrap()).unwrap()).unwrap(),
                line
            );
        }
    }
}
