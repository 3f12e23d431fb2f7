//! The typed outcome of a command of the REST API. It is sent in a header, because Patroni's clients expect the bodies.

use hyper::StatusCode;
use hyper::header::HeaderValue;
use serde::{Deserialize, Serialize};

/// What became of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Outcome {
    /// The command has finished, or the re-clone has started.
    Done,
    /// The command will run at the requested time.
    Scheduled,
    /// `GET /events` will report the result under the number `request`.
    Reloading { request: u64 },
    /// The command may lose data, which the first `description_length` bytes of the body describe.
    NeedsConsent { description_length: usize },
    /// A condition in the request does not hold.
    Skipped,
    /// Another operation is in progress.
    Busy,
    /// The request is invalid or impossible, and had no effect.
    Refused,
    /// The command did not succeed.
    Failed,
    /// The command may still take effect.
    Unknown,
}

impl Outcome {
    /// The name of the header.
    pub const HEADER: &str = "primacy-outcome";

    /// The outcome of a response whose status code says everything.
    pub fn of_status(code: StatusCode) -> Outcome {
        match code.as_u16() {
            200 => Outcome::Done,
            202 => Outcome::Scheduled,
            400..=499 => Outcome::Refused,
            _ => Outcome::Failed,
        }
    }

    /// The value of the header.
    pub fn to_header(self) -> HeaderValue {
        HeaderValue::try_from(serde_json::json!(self).to_string()).expect("an outcome is printable ASCII")
    }

    /// The outcome from Patroni or an older agent, which send no header. No other function may interpret a message.
    fn of_message(code: StatusCode, text: &str) -> Outcome {
        let has = |words| text.contains(words);
        if let Some((before, _)) = text.split_once("\"consent\"") {
            return Outcome::NeedsConsent { description_length: before.rfind(". ").unwrap_or(text.len()) };
        }
        match code.as_u16() {
            202 if text.starts_with("reload") => Outcome::Reloading {
                request: text.split_whitespace().find_map(|word| word.parse().ok()).unwrap_or_default(),
            },
            503 if has("status unknown") || has("still starting") => Outcome::Unknown,
            503 if has("conditions") => Outcome::Skipped,
            503 if has("is in progress") => Outcome::Busy,
            _ => Outcome::of_status(code),
        }
    }
}

/// The response to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// Patroni's status code.
    pub code: StatusCode,
    /// What clients act on.
    pub outcome: Outcome,
    /// The message for the operator.
    pub text: String,
}

impl Answer {
    /// An answer whose outcome follows from its status code.
    pub fn new(code: StatusCode, text: impl Into<String>) -> Answer {
        Answer { code, outcome: Outcome::of_status(code), text: text.into() }
    }

    /// An answer with status 503, which Patroni uses for several outcomes.
    pub fn unavailable(outcome: Outcome, text: impl Into<String>) -> Answer {
        Answer { code: StatusCode::SERVICE_UNAVAILABLE, outcome, text: text.into() }
    }

    /// Describes a `loss` and asks for consent, in a sentence that begins with `condition`.
    pub fn needs_consent(code: StatusCode, loss: &str, condition: &str) -> Answer {
        let text = format!("{loss}. {condition}, repeat the request with \"consent\": true");
        Answer { code, outcome: Outcome::NeedsConsent { description_length: loss.len() }, text }
    }

    /// Reads a response. A header that this release cannot read counts as absent.
    pub fn received(code: StatusCode, header: Option<&HeaderValue>, text: String) -> Answer {
        let sent = header.and_then(|value| serde_json::from_slice(value.as_bytes()).ok());
        Answer { code, outcome: sent.unwrap_or_else(|| Outcome::of_message(code, &text)), text }
    }

    /// The description of the loss that needs consent, without the instruction for REST clients.
    pub fn loss(&self) -> Option<&str> {
        let Outcome::NeedsConsent { description_length } = self.outcome else { return None };
        Some(self.text.get(..description_length).unwrap_or(&self.text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_counts_only_without_a_readable_header() {
        let newer = HeaderValue::from_static(r#"{"kind":"postponed"}"#);
        for (code, text, outcome) in [
            (200, "restarted successfully", Outcome::Done),
            (202, "Restart scheduled", Outcome::Scheduled),
            (202, "reload scheduled", Outcome::Reloading { request: 0 }),
            (202, "reload 7 scheduled", Outcome::Reloading { request: 7 }),
            (
                412,
                "A. B. Repeat with \"consent\": true\nC. D",
                Outcome::NeedsConsent { description_length: 4 },
            ),
            (412, "leader name does not match", Outcome::Refused),
            (503, "restart conditions are not satisfied", Outcome::Skipped),
            (503, "another operation is in progress on this member", Outcome::Busy),
            (503, "postgres is still starting", Outcome::Unknown),
            (503, "Switchover status unknown", Outcome::Unknown),
            (503, "Switchover failed", Outcome::Failed),
        ] {
            let code = StatusCode::from_u16(code).expect("a status code");
            let read = |header: Option<&HeaderValue>, text: &str| {
                Answer::received(code, header, text.into()).outcome
            };
            assert_eq!([read(None, text), read(Some(&newer), text)], [outcome; 2], "{text}");
            assert_eq!(read(Some(&outcome.to_header()), "\"consent\" conditions"), outcome);
        }
    }

    #[test]
    fn a_loss_is_cut_from_the_message_if_its_length_fits() {
        let answer =
            Answer::needs_consent(StatusCode::PRECONDITION_FAILED, "WAL in /ä. More", "To accept this");
        assert_eq!(answer.loss(), Some("WAL in /ä. More"));
        assert_eq!(Answer::received(answer.code, None, answer.text.clone()), answer);
        assert_eq!(Answer { text: "short".into(), ..answer }.loss(), Some("short"));
    }
}
