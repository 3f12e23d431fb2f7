//! `/switchover`: hands the primary role to another member, immediately or on a schedule.

use crate::request::{Fields, OptionalBody, RequiredBody, parse_schedule};
use crate::response::{ApiResponse, ApiResult};
use crate::state::Api;
use axum::extract::State;
use axum::http::StatusCode;
use jiff::Timestamp;
use primacy_core::store::Target;
use primacy_features::switchover::execution::{Request, Requested, current_leader, execute};
use primacy_features::switchover::losses::EXAMINATION_TIMEOUT;
use primacy_features::switchover::patient::PatientSwitchover;
use primacy_member::http::{Answer, Outcome};
use primacy_member::settings::STORE;
use primacy_store::records::directory::Directory;
use primacy_store::records::{sites, switchover};
use tokio::sync::watch;
use tokio::time::timeout;

/// The parsed request body.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SwitchoverRequest {
    leader: String,
    to: Target,
    at: Option<Timestamp>,
    accepts_loss: bool,
}

impl SwitchoverRequest {
    /// In maintenance mode the agents take no initiative, so a switchover must be immediate and name its
    /// candidate or its site.
    fn rejection_while_paused(&self) -> Option<&'static str> {
        match self {
            SwitchoverRequest { at: Some(_), .. } => Some("Can't schedule switchover in the paused state"),
            SwitchoverRequest { to: Target::Best, .. } => {
                Some("Switchover is possible only to a specific candidate in a paused state")
            }
            SwitchoverRequest { .. } => None,
        }
    }
}

pub(crate) async fn post(State(api): State<Api>, RequiredBody(body): RequiredBody) -> ApiResult {
    run(&api, &body).await
}

/// Schedules the switchover, or runs it and responds with its outcome.
pub(crate) async fn run(api: &Api, body: &[u8]) -> ApiResult {
    let request = parse(body)?;
    check_members(&request, current_leader(&api.status, &api.directory).as_deref(), &api.directory)?;
    if let Target::Site { site } = &request.to {
        let checked = sites::require_members(&api.directory.get(), site);
        checked.map_err(|why| ApiResponse::text(StatusCode::PRECONDITION_FAILED, why))?;
    }
    if let Some(text) =
        request.rejection_while_paused().filter(|_| api.status.node_is(primacy_core::Node::is_paused))
    {
        return Err(ApiResponse::bad_request(text));
    }
    let Some(at) = request.at else {
        let keeps_transactions = Fields::required(body)?.flag("keep_transactions")?;
        // A separate task continues even if the client disconnects while the candidate warms its cache.
        let (client, _is_connected) = watch::channel(());
        let task = tokio::spawn(run_now(api.clone(), request, keeps_transactions, client));
        return Ok(task.await.map_err(|_| ApiResponse::exiting())?.into());
    };
    if at < Timestamp::now() {
        return Err(ApiResponse::text(
            StatusCode::UNPROCESSABLE_ENTITY,
            "Cannot schedule switchover in the past",
        ));
    }
    let store = api.connect_to_store()?;
    match switchover::schedule(&store, &request.leader, &request.to, at, request.accepts_loss).await {
        Ok(()) => Ok(ApiResponse::text(StatusCode::ACCEPTED, "Switchover scheduled")),
        Err(error) if error.may_be_applied() => {
            let text = "Switchover status unknown: it may have been scheduled; check GET /cluster";
            Err(Answer::unavailable(Outcome::Unknown, format!("{text}. {STORE} error: {error}")).into())
        }
        Err(error) => {
            Err(ApiResponse::unavailable(format!("could not schedule the switchover in {STORE}: {error}")))
        }
    }
}

async fn run_now(
    api: Api,
    request: SwitchoverRequest,
    keeps_transactions: bool,
    client: watch::Sender<()>,
) -> Answer {
    let Api { status, directory, poolers, .. } = &api;
    let settings = &api.settings.get();
    let to = &request.to;
    let accepts_loss = request.accepts_loss;
    match api.postgres.clone() {
        Some(postgres) if keeps_transactions => {
            let runtime = &api.runtime;
            PatientSwitchover {
                settings,
                status,
                directory,
                poolers,
                postgres,
                runtime,
                to,
                accepts_loss,
                client,
            }
            .run()
            .await
        }
        Some(_) | None => {
            let leader = Some(request.leader.as_str());
            let request = Request { leader, to, requested: Requested::Switchover, accepts_loss };
            execute(settings, status, directory, poolers, request).await
        }
    }
}

/// `POST /losses`: what a switchover from this leader would lose. It names tables, so it needs the same rights as the switchover.
pub(crate) async fn losses(State(api): State<Api>, _: OptionalBody) -> ApiResponse {
    match timeout(EXAMINATION_TIMEOUT, api.status.losses.examine()).await {
        Ok(Ok(losses)) => ApiResponse::json(StatusCode::OK, &serde_json::json!(losses)),
        Ok(Err(why)) => ApiResponse::unavailable(why),
        Err(_) => ApiResponse::unavailable("PostgreSQL does not answer"),
    }
}

/// Cancels the scheduled switchover.
pub(crate) async fn delete(State(api): State<Api>, _: OptionalBody) -> ApiResult {
    let client = api.connect_to_store()?;
    let failed = |error| {
        ApiResponse::unavailable(format!("could not delete the scheduled switchover in {STORE}: {error}"))
    };
    let Some(scheduled) = switchover::read(&client).await.map_err(failed)? else {
        return Err(ApiResponse::text(StatusCode::NOT_FOUND, "no switchover is scheduled"));
    };
    if switchover::remove(&client, &scheduled).await.map_err(failed)? {
        Ok(ApiResponse::text(StatusCode::OK, "scheduled switchover deleted"))
    } else {
        Err(ApiResponse::text(
            StatusCode::CONFLICT,
            "the scheduled switchover has changed or started; check GET /cluster",
        ))
    }
}

pub(crate) fn parse(body: &[u8]) -> Result<SwitchoverRequest, ApiResponse> {
    let body = Fields::required(body)?;
    let candidate = body.text("candidate").or_else(|| body.text("member"));
    let Some(leader) = body.text("leader") else {
        return Err(ApiResponse::bad_request("Switchover could be performed only from a specific leader"));
    };
    let at = body.get("scheduled_at").map(|at| parse_schedule(at.as_str().unwrap_or_default(), "switchover"));
    let at = at.transpose()?;
    if candidate.as_ref() == Some(&leader) {
        return Err(ApiResponse::bad_request("Switchover target and source are the same"));
    }
    let to = switchover::target(candidate.as_deref(), body.text("site").as_deref());
    Ok(SwitchoverRequest { leader, to, at, accepts_loss: body.flag("accept_loss")? })
}

/// Rejects a request that the cached member keys already show to be impossible. The messages are Patroni's.
fn check_members(
    request: &SwitchoverRequest,
    leader: Option<&str>,
    directory: &Directory,
) -> Result<(), ApiResponse> {
    let contents = directory.get();
    let text = if leader != Some(&request.leader) {
        "leader name does not match"
    } else if request.to.member().is_some_and(|name| !contents.members.contains_key(name.as_str())) {
        "candidate does not exists"
    } else if contents.members.keys().all(|name| *name == request.leader) {
        "switchover is not possible: cluster does not have members except leader"
    } else {
        return Ok(());
    };
    Err(ApiResponse::text(StatusCode::PRECONDITION_FAILED, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paused_switchover_must_be_immediate_and_name_a_candidate() {
        let refusal = |text: &str| {
            let request = parse(text.as_bytes()).map_err(|response| response.body).expect("a valid request");
            request.rejection_while_paused()
        };
        let only = "Switchover is possible only to a specific candidate in a paused state";
        assert_eq!(refusal(r#"{"leader": "a"}"#), Some(only));
        let later = r#"{"leader": "a", "candidate": "b", "scheduled_at": "2099-01-01T00:00+00:00"}"#;
        assert_eq!(refusal(later), Some("Can't schedule switchover in the paused state"));
        assert_eq!(refusal(r#"{"leader": "a", "candidate": "b"}"#), None);
    }

    #[test]
    fn request_must_name_the_leader() {
        let request = |leader: &str, candidate: Option<&str>| SwitchoverRequest {
            leader: leader.to_owned(),
            accepts_loss: false,
            to: switchover::target(candidate, None),
            at: None,
        };
        let text = |body: &str| parse(body.as_bytes()).expect_err("a refusal");
        assert_eq!(parse(b"{\"leader\":\"a\",\"candidate\":\"b\"}"), Ok(request("a", Some("b"))));
        assert_eq!(
            parse(b"{\"leader\":\"a\",\"member\":\"b\",\"scheduled_at\":null}"),
            Ok(request("a", Some("b")))
        );
        assert_eq!(parse(b"{\"leader\":\"a\"}"), Ok(request("a", None)));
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

    /// Covers the format of Python's `isoformat()` and shorter forms that operators type.
    #[test]
    fn accepts_several_timestamp_formats() {
        let seconds =
            |text: &str| parse_schedule(text, "switchover").map(Timestamp::as_second).unwrap_or_default();
        for text in ["2026-12-21T09:00:00.000000+01:00", "2026-12-21 08:00Z", "2026-12-21T08:00:00+00:00"] {
            assert_eq!(seconds(text), 1_797_840_000, "{text}");
        }
    }
}
