//! `/switchover`: now, or at a time to come.

use super::{Answer, Api};
use crate::control::switchover;
use crate::status::StatusHandle;
use crate::store::directory::Directory;
use axum::http::StatusCode;
use jiff::Timestamp;
use jiff::civil::DateTime;
use primacy_core::effect::Reply;
use primacy_core::{Command, Name, Node};
use serde_json::Value;

/// What was asked for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Wish {
    leader: String,
    candidate: Option<String>,
    at: Option<Timestamp>,
}

impl Wish {
    /// In a pause nothing happens that a person doesn't see, and nobody is chosen.
    fn is_too_vague_for_a_pause(&self) -> Option<&'static str> {
        match self {
            Wish { at: Some(_), .. } => Some("Can't schedule switchover in the paused state"),
            Wish { candidate: None, .. } => {
                Some("Switchover is possible only to a specific candidate in a paused state")
            }
            Wish { .. } => None,
        }
    }
}

impl Api {
    /// Carries out a switchover, and answers when it is known what came of it; or plans it.
    pub(super) async fn switch_over(&self, body: &[u8]) -> Answer {
        let wish = match parse(body) {
            Ok(wish) => wish,
            Err(answer) => return answer,
        };
        if let Some(answer) = refuse(&wish, &self.directory) {
            return answer;
        }
        if self.board.lock().node.as_ref().is_some_and(Node::is_paused)
            && let Some(text) = wish.is_too_vague_for_a_pause()
        {
            return Answer::text(StatusCode::BAD_REQUEST, text);
        }
        let candidate = wish.candidate.as_deref();
        let Some(at) = wish.at else {
            let (code, text) = begin(&self.board, Some(&wish.leader), candidate).await;
            return Answer::text(code, text);
        };
        if at < Timestamp::now() {
            return Answer::text(StatusCode::UNPROCESSABLE_ENTITY, "Cannot schedule switchover in the past");
        }
        let client = match self.store() {
            Ok(client) => client,
            Err(answer) => return answer,
        };
        match switchover::plan(&client, &wish.leader, candidate, at).await {
            Ok(()) => Answer::text(StatusCode::ACCEPTED, "Switchover scheduled"),
            Err(error) if error.may_be_applied() => {
                let text = format!("Switchover status unknown: it may be scheduled. The store: {error}");
                Answer::text(StatusCode::SERVICE_UNAVAILABLE, text)
            }
            Err(error) => Answer::text(StatusCode::SERVICE_UNAVAILABLE, format!("the store: {error}")),
        }
    }

    /// Takes a planned one back.
    pub(super) async fn forget_switchover(&self) -> Answer {
        let client = match self.store() {
            Ok(client) => client,
            Err(answer) => return answer,
        };
        let removed = match switchover::read(&client).await {
            Ok(Some(planned)) => switchover::remove(&client, &planned).await,
            Ok(None) => return Answer::text(StatusCode::NOT_FOUND, "no switchover is scheduled"),
            Err(error) => Err(error),
        };
        match removed {
            Ok(true) => Answer::text(StatusCode::OK, "scheduled switchover deleted"),
            Ok(false) => {
                Answer::text(StatusCode::CONFLICT, "it is another one by now, or has begun: look again")
            }
            Err(error) => Answer::text(StatusCode::SERVICE_UNAVAILABLE, format!("the store: {error}")),
        }
    }
}

/// Has the leader hand over, and says what came of it in Patroni's words. `leader` is who led, as far as that was said.
pub async fn begin(
    board: &StatusHandle,
    leader: Option<&str>,
    candidate: Option<&str>,
) -> (StatusCode, String) {
    match board.command(Command::Switchover { to: candidate.map(Name::from) }).await {
        Some(reply) => outcome(&reply, leader, candidate),
        None => (StatusCode::SERVICE_UNAVAILABLE, "the agent is about to exit".to_owned()),
    }
}

pub(super) fn parse(body: &[u8]) -> Result<Wish, Answer> {
    let bad = |text: &str| Answer::text(StatusCode::BAD_REQUEST, text);
    let Ok(Value::Object(body)) = serde_json::from_slice(body) else {
        return Err(bad("expected a JSON object"));
    };
    let text = |field: &str| match body.get(field) {
        Some(Value::String(text)) if !text.is_empty() => Some(text.clone()),
        Some(_) | None => None,
    };
    let candidate = text("candidate").or_else(|| text("member"));
    let Some(leader) = text("leader") else {
        return Err(bad("Switchover could be performed only from a specific leader"));
    };
    let at = match body.get("scheduled_at") {
        None | Some(Value::Null) => None,
        Some(at) => Some(time(at.as_str().unwrap_or_default(), "switchover")?),
    };
    if candidate.as_ref() == Some(&leader) {
        return Err(bad("Switchover target and source are the same"));
    }
    Ok(Wish { leader, candidate, at })
}

/// A time that means the same everywhere.
pub(super) fn time(text: &str, what: &str) -> Result<Timestamp, Answer> {
    text.parse().map_err(|_| match text.parse::<DateTime>() {
        Ok(_) => Answer::text(
            StatusCode::BAD_REQUEST,
            format!("Timezone information is mandatory for the scheduled {what}"),
        ),
        Err(_) => Answer::text(
            StatusCode::UNPROCESSABLE_ENTITY,
            "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601",
        ),
    })
}

/// What can be said at once, from what other members publish.
fn refuse(wish: &Wish, directory: &Directory) -> Option<Answer> {
    let contents = directory.lock();
    let leads = contents.leader.as_ref().map(|(name, _)| name);
    let others = contents.members.keys().filter(|name| **name != wish.leader).count();
    let text = if leads != Some(&wish.leader) {
        "leader name does not match"
    } else if wish.candidate.as_ref().is_some_and(|name| !contents.members.contains_key(name)) {
        "candidate does not exists"
    } else if others == 0 {
        "switchover is not possible: cluster does not have members except leader"
    } else {
        return None;
    };
    Some(Answer::text(StatusCode::PRECONDITION_FAILED, text))
}

fn outcome(reply: &Reply, leader: Option<&str>, candidate: Option<&str>) -> (StatusCode, String) {
    let no_good = "switchover is not possible: no good candidates have been found";
    match reply {
        // It gave its lease back, and nobody else took it in time.
        Reply::SwitchedTo(name) if Some(name.as_str()) == leader => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("Switchover failed (\"{name}\" leads again)"))
        }
        Reply::SwitchedTo(name) => match candidate {
            Some(wanted) if wanted != name.as_str() => {
                (StatusCode::OK, format!("Switched over to \"{name}\" instead of \"{wanted}\""))
            }
            Some(_) | None => (StatusCode::OK, format!("Successfully switched over to \"{name}\"")),
        },
        Reply::Refused(why) => (StatusCode::PRECONDITION_FAILED, format!("{no_good} ({why})")),
        Reply::NoPrimary => {
            (StatusCode::SERVICE_UNAVAILABLE, "Switchover failed (there is no primary)".to_owned())
        }
        Reply::AlreadyPrimary => {
            (StatusCode::BAD_REQUEST, "Switchover target and source are the same".to_owned())
        }
        Reply::Busy => {
            (StatusCode::SERVICE_UNAVAILABLE, "Switchover failed (another one is in progress)".to_owned())
        }
        // Never answers to a switchover.
        Reply::MayLose { .. }
        | Reply::Reinitializes
        | Reply::Restarted
        | Reply::NotStarted(_)
        | Reply::NoStore
        | Reply::HolderLives
        | Reply::Promises(_)
        | Reply::Unknown => (
            StatusCode::SERVICE_UNAVAILABLE,
            "Switchover status unknown after 20 seconds; operation may still be in progress".to_owned(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::api;
    use crate::store::testing::TestStore as Etcd;
    use axum::body::Bytes;
    use axum::http::Method;
    use primacy_core::store::Refusal;

    #[test]
    fn in_a_pause_a_person_names_the_candidate_and_is_there() {
        let refusal = |text: &str| {
            let wish = parse(text.as_bytes()).map_err(|answer| answer.body).expect("a wish");
            wish.is_too_vague_for_a_pause()
        };
        let only = "Switchover is possible only to a specific candidate in a paused state";
        assert_eq!(refusal(r#"{"leader": "a"}"#), Some(only));
        let later = r#"{"leader": "a", "candidate": "b", "scheduled_at": "2099-01-01T00:00+00:00"}"#;
        assert_eq!(refusal(later), Some("Can't schedule switchover in the paused state"));
        assert_eq!(refusal(r#"{"leader": "a", "candidate": "b"}"#), None);
    }

    #[tokio::test]
    async fn a_planned_switchover_is_taken_back_in_patronis_words() {
        let etcd = Etcd::start().await;
        let api = Api { etcd: etcd.client(), ..api("") };
        let forget = async || {
            let answer = api.change(&Method::DELETE, "switchover", &Bytes::new()).await;
            (answer.code.as_u16(), answer.body)
        };
        let nothing = (404, "no switchover is scheduled".to_owned());
        assert_eq!(forget().await, nothing);
        let planned = switchover::plan(&etcd.client(), "a", None, Timestamp::MAX).await;
        planned.expect("written");
        assert_eq!(forget().await, (200, "scheduled switchover deleted".to_owned()));
        assert_eq!(forget().await, nothing);
    }

    #[test]
    fn a_switchover_names_the_leader_it_leaves() {
        let wish = |leader: &str, candidate: Option<&str>| Wish {
            leader: leader.to_owned(),
            candidate: candidate.map(str::to_owned),
            at: None,
        };
        let text = |body: &str| parse(body.as_bytes()).expect_err("a refusal");
        assert_eq!(parse(b"{\"leader\":\"a\",\"candidate\":\"b\"}"), Ok(wish("a", Some("b"))));
        assert_eq!(
            parse(b"{\"leader\":\"a\",\"member\":\"b\",\"scheduled_at\":null}"),
            Ok(wish("a", Some("b")))
        );
        assert_eq!(parse(b"{\"leader\":\"a\"}"), Ok(wish("a", None)));
        let cases = [
            ("{}", 400, "Switchover could be performed only from a specific leader"),
            ("[]", 400, "expected a JSON object"),
            ("{\"leader\":\"a\",\"candidate\":\"a\"}", 400, "Switchover target and source are the same"),
            (
                "{\"leader\":\"a\",\"scheduled_at\":\"at noon\"}",
                422,
                "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601",
            ),
            (
                "{\"leader\":\"a\",\"scheduled_at\":\"2026-12-21T08:00:00\"}",
                400,
                "Timezone information is mandatory for the scheduled switchover",
            ),
        ];
        for (body, code, expected) in cases {
            assert_eq!((text(body).code.as_u16(), text(body).body.as_str()), (code, expected));
        }
    }

    /// As Python writes it, and as people do.
    #[test]
    fn a_time_may_be_written_in_more_than_one_way() {
        let seconds = |text: &str| time(text, "switchover").map(Timestamp::as_second).unwrap_or_default();
        for text in ["2026-12-21T09:00:00.000000+01:00", "2026-12-21 08:00Z", "2026-12-21T08:00:00+00:00"] {
            assert_eq!(seconds(text), 1_797_840_000, "{text}");
        }
    }

    #[test]
    fn the_outcome_is_told_in_patronis_words() {
        let cases = [
            (Reply::SwitchedTo("b".into()), Some("b"), 200, "Successfully switched over to \"b\""),
            (Reply::SwitchedTo("b".into()), None, 200, "Successfully switched over to \"b\""),
            (Reply::SwitchedTo("a".into()), None, 503, "Switchover failed (\"a\" leads again)"),
            (Reply::SwitchedTo("a".into()), Some("b"), 503, "Switchover failed (\"a\" leads again)"),
            (Reply::SwitchedTo("b".into()), Some("c"), 200, "Switched over to \"b\" instead of \"c\""),
            (
                Reply::Refused(Refusal::TooFarBehind),
                Some("b"),
                412,
                "switchover is not possible: no good candidates have been found (the candidate lags by more than \
                 the bound)",
            ),
            (
                Reply::Unknown,
                None,
                503,
                "Switchover status unknown after 20 seconds; operation may still be in progress",
            ),
        ];
        for (reply, candidate, code, expected) in cases {
            let (found, text) = outcome(&reply, Some("a"), candidate);
            assert_eq!((found.as_u16(), text.as_str()), (code, expected));
        }
    }
}
