//! `POST /failover`: a member is to lead although it may lack commits, or the primary is to move to it.

use super::{Answer, switchover};
use crate::status::StatusHandle;
use crate::store::directory::{Contents, Directory};
use axum::http::StatusCode;
use primacy_core::effect::Reply;
use primacy_core::{Command, Lsn, Name, Node, Position};
use serde_json::Value;

/// What was asked for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Wish {
    candidate: String,
    consent: bool,
}

/// With a primary that is there it is a switchover, which loses nothing. Without one, the candidate's own agent has to be
/// asked: it knows how far its copy goes. What may be lost is said first, and `"consent": true` accepts it.
pub async fn post(board: &StatusHandle, directory: &Directory, me: &Name, body: &[u8]) -> Answer {
    let wish = match parse(body) {
        Ok(wish) => wish,
        Err(answer) => return answer,
    };
    let leader = directory.lock().leader.as_ref().map(|(name, _)| name.clone());
    if leader.is_some() && !wish.consent {
        if !directory.lock().members.contains_key(&wish.candidate) {
            return Answer::text(StatusCode::PRECONDITION_FAILED, "candidate does not exists");
        }
        let (code, text) = switchover::begin(board, leader.as_deref(), Some(&wish.candidate)).await;
        return Answer::text(code, text.replace("Successfully switched", "Successfully failed"));
    }
    if wish.candidate != me.as_str() {
        return elsewhere(directory, &wish.candidate);
    }
    match board.command(Command::Failover { consent: wish.consent }).await {
        Some(reply @ Reply::MayLose { .. }) => {
            let mut answer = answer(&reply, &wish.candidate);
            answer.body += &unheard(&directory.lock());
            answer
        }
        Some(reply @ Reply::Refused(_)) => {
            let mut answer = answer(&reply, &wish.candidate);
            if let Some(why) = board.lock().node.as_ref().and_then(Node::failover_obstacle) {
                answer.body = format!("failover is not possible: {me} cannot be promoted: {why}");
            }
            answer
        }
        Some(reply) => answer(&reply, &wish.candidate),
        None => Answer::text(StatusCode::SERVICE_UNAVAILABLE, "the agent is about to exit"),
    }
}

/// Whether it says from whom, too: then it is a switchover, and nothing is done if another one leads.
pub(super) fn names_leader(body: &[u8]) -> bool {
    let said: Value = serde_json::from_slice(body).unwrap_or_default();
    parse(body).is_ok_and(|wish| !wish.consent)
        && said["leader"].as_str().is_some_and(|name| !name.is_empty())
}

pub(super) fn parse(body: &[u8]) -> Result<Wish, Answer> {
    let bad = |text: &str| Answer::text(StatusCode::BAD_REQUEST, text);
    let Ok(Value::Object(body)) = serde_json::from_slice(body) else {
        return Err(bad("expected a JSON object"));
    };
    let text = |field: &str| body.get(field).and_then(Value::as_str).filter(|text| !text.is_empty());
    let Some(candidate) = text("candidate").or_else(|| text("member")) else {
        return Err(bad("Failover could be performed only to a specific candidate"));
    };
    if body.get("scheduled_at").is_some_and(|at| !at.is_null()) {
        return Err(bad("Failover can't be scheduled"));
    }
    let consent = match body.get("consent") {
        None | Some(Value::Null) => false,
        Some(Value::Bool(consent)) => *consent,
        Some(_) => return Err(bad("consent: true or false")),
    };
    Ok(Wish { candidate: candidate.to_owned(), consent })
}

fn elsewhere(directory: &Directory, candidate: &str) -> Answer {
    let contents = directory.lock();
    let text = match contents.last_seen.get(candidate).and_then(|member| member.api_endpoint()) {
        Some(address) => format!("ask {candidate} itself, at {address}/failover"),
        None => "candidate does not exists".to_owned(),
    };
    Answer::text(StatusCode::PRECONDITION_FAILED, text)
}

fn answer(reply: &Reply, candidate: &str) -> Answer {
    let refused = StatusCode::PRECONDITION_FAILED;
    let (code, text) = match reply {
        Reply::SwitchedTo(name) if name.as_str() == candidate => {
            (StatusCode::OK, format!("Successfully failed over to \"{name}\""))
        }
        Reply::SwitchedTo(name) => {
            (StatusCode::OK, format!("Failed over to \"{name}\" instead of \"{candidate}\""))
        }
        Reply::MayLose { ours, published } => (refused, stakes(candidate, *ours, *published)),
        Reply::HolderLives => (
            refused,
            "failover is not done: the primary renews its lease; a switchover loses nothing. To force the \
             failover, stop the leader's agent and PostgreSQL, then retry"
                .to_owned(),
        ),
        Reply::Refused(_) => (
            refused,
            format!(
                "failover is not possible: {candidate} is no standby that others could be rewound to, or must not lead"
            ),
        ),
        Reply::NoPrimary => (refused, "failover is not possible: this cluster has not begun yet".to_owned()),
        Reply::AlreadyPrimary => (StatusCode::BAD_REQUEST, format!("{candidate} is the primary")),
        Reply::Busy => {
            (StatusCode::SERVICE_UNAVAILABLE, "Failover failed (another one is in progress)".to_owned())
        }
        // The first never answers this.
        Reply::Reinitializes
        | Reply::Restarted
        | Reply::NotStarted(_)
        | Reply::NoStore
        | Reply::Promises(_)
        | Reply::Unknown => {
            let text = "Failover status unknown: nobody leads yet; operation may still be in progress";
            (StatusCode::SERVICE_UNAVAILABLE, text.to_owned())
        }
    };
    Answer::text(code, text)
}

/// Who isn't there, and may have more.
fn unheard(contents: &Contents) -> String {
    let gone = contents.last_seen.iter().filter(|(name, _)| !contents.members.contains_key(*name));
    let gone = gone.map(|(name, member)| match (member.number("timeline"), member.number("xlog_location")) {
        (Some(timeline), Some(end)) => format!("{name}, last at t{timeline} {}", Lsn(end)),
        (_, _) => name.clone(),
    });
    let gone = gone.collect::<Vec<_>>().join("; ");
    if gone.is_empty() { gone } else { format!(". Not heard of: {gone}") }
}

/// What is at stake, in words.
fn stakes(candidate: &str, ours: Position, published: Position) -> String {
    let lost = if ours.epoch < published.epoch {
        format!("everything that was committed after {ours}")
    } else if ours < published {
        let bytes = published.lsn.0 - ours.lsn.0;
        format!(
            "at least the {bytes} bytes of WAL from {ours} to {published}, and what was committed after that"
        )
    } else {
        format!("what was committed after {published}, as last published")
    };
    format!(
        "failover to {candidate} may lose {lost}. If the old primary is stopped for good, and that is accepted, ask \
         again with \"consent\": true"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::Epoch;

    #[test]
    fn a_failover_names_its_candidate_and_consents_in_so_many_words() {
        let wish = |candidate: &str, consent| Ok(Wish { candidate: candidate.to_owned(), consent });
        assert_eq!(parse(b"{\"candidate\":\"b\"}"), wish("b", false));
        assert_eq!(parse(b"{\"candidate\":\"b\",\"consent\":true}"), wish("b", true));
        let bad = |body: &str| parse(body.as_bytes()).expect_err("a refusal").body;
        assert_eq!(bad("{\"candidate\":\"b\",\"consent\":\"yes\"}"), "consent: true or false");
        assert_eq!(
            bad("{\"candidate\":\"b\",\"scheduled_at\":\"2026-12-24T20:00Z\"}"),
            "Failover can't be scheduled"
        );
        assert_eq!(bad("{\"leader\":\"a\"}"), "Failover could be performed only to a specific candidate");
        assert_eq!(bad("["), "expected a JSON object");
    }

    #[test]
    fn who_may_have_more_is_named_with_its_last_position() {
        let mut contents = Contents::default();
        contents.update_member("a", br#"{"timeline": 3, "xlog_location": 84281680}"#);
        contents.update_member("b", b"{}");
        assert_eq!(unheard(&contents), "");
        contents.members.clear();
        assert_eq!(unheard(&contents), ". Not heard of: a, last at t3 0/5060950; b");
    }

    #[test]
    fn what_may_be_lost_is_said_in_figures() {
        let at = |epoch, lsn| Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        let said = |ours, published| answer(&Reply::MayLose { ours, published }, "b").body;
        assert!(said(at(2, 100), at(2, 130)).contains("30 bytes of WAL from t2 0/64 to t2 0/82"));
        assert!(said(at(1, 900), at(2, 130)).contains("everything that was committed after t1 0/384"));
        assert!(said(at(2, 130), at(2, 130)).contains("may lose what was committed after t2 0/82"));
    }
}
