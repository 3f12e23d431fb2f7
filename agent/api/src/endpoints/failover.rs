//! `POST /failover`: promotes a named member, even if it may lack commits.

use super::switchover;
use crate::request::{Fields, RequiredBody};
use crate::response::{ApiResponse, ApiResult};
use crate::state::Api;
use axum::extract::State;
use axum::http::StatusCode;
use primacy_core::output::Reply;
use primacy_core::store::Target;
use primacy_core::{Command, Node, Position};
use primacy_features::command::preconditions::ForcedFailover;
use primacy_features::switchover::execution::{Request, Requested, execute};
use primacy_member::http::{Answer, Outcome};
use primacy_store::peer::contact::Contacts;
use primacy_store::records::addresses;
use primacy_store::records::directory::Directory;
use serde::Deserialize as _;
use serde_json::Value;

/// The parsed request body.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FailoverRequest {
    candidate: String,
    /// The operator accepts data loss.
    consent: bool,
    /// The members whose additional WAL the operator gives up.
    exclude: Vec<String>,
}

/// If there is a leader, this runs a switchover, which loses no data. Otherwise the request must go to the candidate's own
/// agent, which knows the end of its WAL. The response then describes the possible loss, and `"consent": true` accepts it.
pub(crate) async fn post(State(api): State<Api>, RequiredBody(body): RequiredBody) -> ApiResult {
    let FailoverRequest { candidate, consent, exclude } = parse(&body)?;
    let fields = Fields::required(&body)?;
    // A request that names the current leader is a switchover, which fails if another member is the leader.
    if !consent && fields.text("leader").is_some() {
        return switchover::run(&api, &body).await;
    }
    let leader = api.directory.get().leader.as_ref().map(|(name, _)| name.clone());
    if leader.is_some() && !consent {
        if !api.directory.get().members.contains_key(&candidate) {
            return Err(ApiResponse::text(StatusCode::PRECONDITION_FAILED, "candidate does not exists"));
        }
        // Only Primacy's clients send this field.
        let requested = Requested::Failover { with_reason: fields.0.contains_key("consent") };
        let settings = api.settings.get();
        let to = Target::Member(candidate.as_str().into());
        let accepts_loss = fields.flag("accept_loss")?;
        let request = Request { leader: leader.as_deref(), to: &to, requested, accepts_loss };
        let answer = execute(&settings, &api.status, &api.directory, &api.poolers, request);
        return Ok(answer.await.into());
    }
    if candidate != api.settings.get().name.as_str() {
        return Err(refer_to_candidate(&api.directory, &candidate));
    }
    let command = async |consent| {
        api.status.command(Command::Failover { consent }).await.ok_or_else(ApiResponse::exiting)
    };
    let mut reply = command(false).await?;
    if let Reply::MayLose { ours, published } = reply {
        let report = check_members(&api, &candidate, &exclude, ours).await?;
        if !consent {
            let answer = ask_consent(&candidate, ours, published);
            return Err(Answer { text: format!("{}\n{report}", answer.text), ..answer }.into());
        }
        report.lines().for_each(|line| tracing::warn!("forced failover: {}", line.trim_start()));
        reply = command(true).await?;
    }
    let mut response = to_response(&reply, &candidate);
    if matches!(reply, Reply::Refused(_))
        && let Some(obstacle) = api.status.node().as_deref().and_then(Node::failover_obstacle)
    {
        response.body = format!("failover is not possible: {candidate} cannot be promoted: {obstacle}");
    }
    Ok(response)
}

/// Contacts all members. Returns their answers and the risks that remain, or the refusal.
async fn check_members(
    api: &Api,
    candidate: &str,
    excluded: &[String],
    end: Position,
) -> Result<String, ApiResponse> {
    let settings = api.settings.get();
    let view = api.status.view();
    let known = addresses::in_store(&api.directory.get(), &view);
    let members = Contacts::ask(&settings, known).await;
    let last_leader = view.lease.as_ref().map(|lease| lease.holder.as_str());
    let failover = ForcedFailover { candidate, last_leader, excluded };
    failover
        .check(&members, Some(end))
        .map_err(|why| ApiResponse::text(StatusCode::PRECONDITION_FAILED, why))?;
    Ok([vec![members.to_string()], failover.risks(&members)].concat().join("\n"))
}

pub(crate) fn parse(body: &[u8]) -> Result<FailoverRequest, ApiResponse> {
    let body = Fields::required(body)?;
    let Some(candidate) = body.text("candidate").or_else(|| body.text("member")) else {
        return Err(ApiResponse::bad_request("Failover could be performed only to a specific candidate"));
    };
    if body.get("scheduled_at").is_some() {
        return Err(ApiResponse::bad_request("Failover can't be scheduled"));
    }
    let consent = body.flag("consent")?;
    let exclude = Option::deserialize(body.get("exclude").unwrap_or(&Value::Null));
    let exclude = exclude.map_err(|_| ApiResponse::bad_request("exclude: an array of member names"))?;
    Ok(FailoverRequest { candidate, consent, exclude: exclude.unwrap_or_default() })
}

fn refer_to_candidate(directory: &Directory, candidate: &str) -> ApiResponse {
    let contents = directory.get();
    let text = match contents.last_seen.get(candidate).and_then(|member| member.api_endpoint()) {
        Some(endpoint) => format!("send this request to {candidate} itself, at {endpoint}/failover"),
        None => "candidate does not exists".to_owned(),
    };
    ApiResponse::text(StatusCode::PRECONDITION_FAILED, text)
}

fn to_response(reply: &Reply, candidate: &str) -> ApiResponse {
    let refused = StatusCode::PRECONDITION_FAILED;
    let (code, text) = match reply {
        Reply::SwitchedTo(name) if name.as_str() == candidate => {
            (StatusCode::OK, format!("Successfully failed over to \"{name}\""))
        }
        Reply::SwitchedTo(name) => {
            (StatusCode::OK, format!("Failed over to \"{name}\" instead of \"{candidate}\""))
        }
        Reply::MayLose { ours, published } => return ask_consent(candidate, *ours, *published).into(),
        Reply::LeaderAlive => (
            refused,
            "failover refused: the leader is still renewing its lease. Use a switchover, which loses no data. To force \
             the failover, stop the leader's agent and PostgreSQL, then retry"
                .to_owned(),
        ),
        Reply::Refused(_) => (
            refused,
            format!(
                "failover is not possible: {candidate} is not a standby on the cluster's history, or is excluded from promotion"
            ),
        ),
        Reply::NoPrimary => (refused, "failover is not possible: the cluster is not initialized".to_owned()),
        Reply::AlreadyPrimary => (StatusCode::BAD_REQUEST, format!("{candidate} is the primary")),
        Reply::Busy => {
            return Answer::unavailable(Outcome::Busy, "Failover failed (another one is in progress)").into();
        }
        // `Unknown` means that no leader has emerged yet. The other replies in this arm belong to other
        // commands, and are listed only to keep the match exhaustive.
        Reply::Reinitializes | Reply::Postponed(_)
        | Reply::Restarted
        | Reply::NotStarted(_)
        | Reply::NoStore
        | Reply::Granted(_)
        | Reply::Unknown => {
            let text = "Failover status unknown: there is no leader yet; operation may still be in progress";
            return Answer::unavailable(Outcome::Unknown, text).into();
        }
    };
    ApiResponse::text(code, text)
}

/// Describes the data that promoting `candidate` may lose.
fn ask_consent(candidate: &str, ours: Position, published: Position) -> Answer {
    let lost = if ours.epoch < published.epoch {
        format!("all transactions committed after {ours}")
    } else if ours < published {
        let bytes = published.lsn.0 - ours.lsn.0;
        format!("at least the {bytes} bytes of WAL from {ours} to {published}, and any later transactions")
    } else {
        format!("transactions committed after {published}, the last position that the leader published")
    };
    let loss = format!("failover to {candidate} may lose {lost}");
    let condition = "If the old primary is permanently stopped and you accept this loss";
    Answer::needs_consent(StatusCode::PRECONDITION_FAILED, &loss, condition)
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::{Epoch, Lsn};

    #[test]
    fn parses_candidate_and_explicit_consent() {
        let request = |candidate: &str, consent| {
            Ok(FailoverRequest { candidate: candidate.to_owned(), consent, exclude: Vec::new() })
        };
        assert_eq!(parse(br#"{"candidate":"b","exclude":["c"]}"#).expect("a request").exclude, ["c"]);
        assert!(parse(br#"{"candidate":"b","exclude":"c"}"#).is_err());
        assert_eq!(parse(b"{\"candidate\":\"b\"}"), request("b", false));
        assert_eq!(parse(b"{\"candidate\":\"b\",\"consent\":true}"), request("b", true));
        let bad_request = |body: &str| parse(body.as_bytes()).expect_err("a refusal").body;
        assert_eq!(bad_request("{\"candidate\":\"b\",\"consent\":\"yes\"}"), "consent: true or false");
        assert_eq!(
            bad_request("{\"candidate\":\"b\",\"scheduled_at\":\"2026-12-24T20:00Z\"}"),
            "Failover can't be scheduled"
        );
        assert_eq!(
            bad_request("{\"leader\":\"a\"}"),
            "Failover could be performed only to a specific candidate"
        );
        assert_eq!(bad_request("["), "expected a JSON object");
    }

    #[test]
    fn quantifies_possible_loss() {
        let at = |epoch, lsn| Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        let message = |ours, published| to_response(&Reply::MayLose { ours, published }, "b").body;
        let early = at(2, 100);
        let late = at(2, 130);
        let previous = at(1, 900);
        assert!(message(early, late).contains(&format!("30 bytes of WAL from {early} to {late}")));
        assert!(message(previous, late).contains(&format!("all transactions committed after {previous}")));
        assert!(message(late, late).contains(&format!("may lose transactions committed after {late}")));
    }
}
