//! `POST /reinitialize`: re-clones this member. The old data directory is quarantined, not deleted.

use super::request::OptionalBody;
use super::response::{ApiResponse, ApiResult};
use super::state::Api;
use axum::extract::State;
use axum::http::StatusCode;
use primacy_core::effect::Reply;
use primacy_core::event::NeedsOperator;
use primacy_core::{Command, Node};
use serde_json::Value;

/// The parsed request body.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ReinitializeRequest {
    /// The operator accepts that the data directory holds WAL that the primary lacks.
    consent: bool,
    from_leader: bool,
}

/// Starts the re-clone at once if the primary has all of this member's WAL. Otherwise the response describes the possible
/// loss, and `"consent": true` accepts it.
pub(super) async fn post(State(api): State<Api>, OptionalBody(body): OptionalBody) -> ApiResult {
    let ReinitializeRequest { consent, from_leader } = parse(&body)?;
    let previous = std::mem::replace(&mut api.status.lock().copy_leader, from_leader);
    let reply = api.status.command(Command::Reinit { consent }).await;
    if reply != Some(Reply::Reinitializes) {
        api.status.lock().copy_leader = previous;
    }
    let reply = reply.ok_or_else(ApiResponse::exiting)?;
    Ok(to_response(&reply, api.status.lock().node.as_ref().and_then(Node::needs_operator)))
}

/// Parses the body. The field `force`, which Patroni's clients send, is ignored.
pub(super) fn parse(body: &[u8]) -> Result<ReinitializeRequest, ApiResponse> {
    let bad_request = |text: &str| ApiResponse::text(StatusCode::BAD_REQUEST, text);
    if body.is_empty() {
        return Ok(ReinitializeRequest::default());
    }
    let Ok(Value::Object(body)) = serde_json::from_slice(body) else {
        return Err(bad_request("expected a JSON object, or nothing"));
    };
    let flag = body.get("from_leader").map(|value| value.to_string().trim_matches('"').to_lowercase());
    let from_leader = flag.is_some_and(|flag| ["true", "on", "yes", "1"].contains(&flag.as_str()));
    match body.get("consent") {
        None | Some(Value::Null) => Ok(ReinitializeRequest { consent: false, from_leader }),
        Some(Value::Bool(consent)) => Ok(ReinitializeRequest { consent: *consent, from_leader }),
        Some(_) => Err(bad_request("consent: true or false")),
    }
}

fn to_response(reply: &Reply, needs_operator: Option<NeedsOperator>) -> ApiResponse {
    let refused = |text: String| ApiResponse::unavailable(text);
    match reply {
        Reply::Reinitializes => ApiResponse::text(StatusCode::OK, "reinitialize started"),
        Reply::AlreadyPrimary => refused("I am the leader, can not reinitialize".into()),
        Reply::NoPrimary => refused("Cluster has no leader, can not reinitialize".into()),
        Reply::MayLose { ours, published } => refused(format!(
            "this member has diverged from the primary (at {published}) and holds the only known copy of its WAL up to \
             {ours}. Reinitializing moves its data directory aside. To accept this, repeat the request with \"consent\": true"
        )),
        Reply::Refused(_) => refused(match needs_operator {
            Some(why) => format!("this member needs an operator: {why}"),
            None => "this member needs an operator".into(),
        }),
        // Only `Busy` and `Unknown` can occur here. The other replies in this arm belong to other commands,
        // and are listed only to keep the match exhaustive.
        Reply::Busy
        | Reply::SwitchedTo(_)
        | Reply::Restarted
        | Reply::NotStarted(_)
        | Reply::NoStore
        | Reply::HolderLives
        | Reply::Promises(_)
        | Reply::Unknown => {
            refused("another operation is in progress on this member; check GET /patroni and retry".into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::{Epoch, Lsn, Position};

    #[test]
    fn parses_patroni_bodies_and_explicit_consent() {
        assert_eq!(parse(b""), Ok(ReinitializeRequest::default()));
        assert_eq!(
            parse(b"{\"force\":true,\"from_leader\":\"On\"}"),
            Ok(ReinitializeRequest { consent: false, from_leader: true })
        );
        assert_eq!(
            parse(b"{\"consent\":true}"),
            Ok(ReinitializeRequest { consent: true, from_leader: false })
        );
        let bad_request = |body: &[u8]| parse(body).expect_err("a refusal");
        assert_eq!(bad_request(b"{\"consent\":1}").body, "consent: true or false");
        assert_eq!(
            (bad_request(b"[").code, bad_request(b"[]").code),
            (StatusCode::BAD_REQUEST, StatusCode::BAD_REQUEST)
        );
    }

    #[test]
    fn refusals_explain_the_next_step() {
        let at = |epoch, lsn| Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        let respond = |reply, needs_operator| {
            let response = to_response(&reply, needs_operator);
            (response.code.as_u16(), response.body)
        };
        assert_eq!(respond(Reply::Reinitializes, None), (200, "reinitialize started".into()));
        let (code, text) = respond(Reply::MayLose { ours: at(2, 255), published: at(3, 16) }, None);
        assert_eq!(code, 503);
        assert!(
            [at(2, 255).to_string(), at(3, 16).to_string(), "\"consent\": true".into()]
                .iter()
                .all(|part| text.contains(part)),
            "{text}"
        );
        let refusal = primacy_core::store::Refusal::NotEligible;
        let (code, text) = respond(Reply::Refused(refusal), Some(NeedsOperator::ForeignCluster));
        assert!(code == 503 && text.contains(&NeedsOperator::ForeignCluster.to_string()), "{text}");
        for reply in [Reply::AlreadyPrimary, Reply::NoPrimary, Reply::Busy] {
            assert_eq!(respond(reply, None).0, 503);
        }
    }
}
