//! `/restart`: restarts this member's PostgreSQL, immediately or on a schedule.

use crate::request::{Fields, OptionalBody, parse_schedule};
use crate::response::{ApiResponse, ApiResult};
use crate::state::Api;
use axum::extract::State;
use axum::http::StatusCode;
use jiff::Timestamp;
use primacy_features::restart::{self, Cancellation, RestartScheduler};
use primacy_member::http::{Answer, Outcome};
use primacy_member::settings::parse_duration;
use primacy_member::status::restart::{RestartConditions, ScheduledRestart};
use serde_json::Value;
use std::time::Duration;

/// The parsed request body.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RestartRequest {
    at: Option<Timestamp>,
    conditions: RestartConditions,
    /// How long to wait before responding. The restart continues after the timeout.
    timeout: Option<Duration>,
}

/// Restarts PostgreSQL, or schedules the restart.
pub(crate) async fn post(State(api): State<Api>, OptionalBody(body): OptionalBody) -> ApiResult {
    let RestartRequest { at, conditions, timeout } = parse(&body)?;
    if let Some(at) = at {
        return Ok(schedule(&api.restarts, at, conditions).await);
    }
    if let Some(condition) = restart::unmet_condition(&conditions, &api.status.overview()) {
        let text = format!("restart conditions are not satisfied: {condition}");
        return Err(Answer::unavailable(Outcome::Skipped, text).into());
    }
    // A separate task finishes the restart even if the client disconnects.
    let task = tokio::spawn(async move { restart::execute(&api.status).await });
    let result = match timeout {
        Some(limit) => tokio::time::timeout(limit, task).await,
        None => Ok(task.await),
    };
    match result {
        Ok(Ok(Ok(text))) => Ok(ApiResponse::text(StatusCode::OK, text)),
        Ok(Ok(Err(error))) => Err(error.into()),
        Ok(Err(_)) | Err(_) => {
            Err(Answer::unavailable(Outcome::Unknown, "postgres is still starting").into())
        }
    }
}

async fn schedule(
    restarts: &RestartScheduler,
    schedule: Timestamp,
    conditions: RestartConditions,
) -> ApiResponse {
    let snapshot = restarts.status.overview();
    let postmaster_start_time = snapshot.details.postmaster_start_time.as_ref().map(|it| it.text.clone());
    if snapshot.is_paused() {
        return ApiResponse::text(
            StatusCode::INTERNAL_SERVER_ERROR,
            "Can't schedule restart in the paused state",
        );
    }
    if schedule < Timestamp::now() {
        return ApiResponse::text(StatusCode::UNPROCESSABLE_ENTITY, "Cannot schedule restart in the past");
    }
    match restarts.schedule(&ScheduledRestart { schedule, postmaster_start_time, conditions }).await {
        Ok(true) => ApiResponse::text(StatusCode::ACCEPTED, "Restart scheduled"),
        Ok(false) => ApiResponse::text(StatusCode::CONFLICT, "Another restart is already scheduled"),
        Err(error) => ApiResponse::unavailable(format!("could not save the scheduled restart: {error}")),
    }
}

/// Cancels the scheduled restart.
pub(crate) async fn delete(State(api): State<Api>, _: OptionalBody) -> ApiResponse {
    match api.restarts.cancel().await {
        Ok(Cancellation::Cancelled) => ApiResponse::text(StatusCode::OK, "scheduled restart deleted"),
        Ok(Cancellation::AlreadyStarted) => {
            ApiResponse::text(StatusCode::NOT_FOUND, "the scheduled restart has already started")
        }
        Ok(Cancellation::NotScheduled) => {
            ApiResponse::text(StatusCode::NOT_FOUND, "no restarts are scheduled")
        }
        Err(error) => ApiResponse::unavailable(format!("could not delete the scheduled restart: {error}")),
    }
}

pub(crate) fn parse(body: &[u8]) -> Result<RestartRequest, ApiResponse> {
    let mut request = RestartRequest::default();
    for (key, value) in Fields::optional(body)?.0 {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match (key.as_str(), &value) {
            (_, Value::Null) => {}
            ("schedule", _) => request.at = Some(parse_schedule(&text, "restart")?),
            ("role", _) if ["primary", "standby_leader", "replica"].contains(&text.as_str()) => {
                request.conditions.role = Some(text);
            }
            ("role", _) => {
                let text = "PostgreSQL role should be either primary, standby_leader, or replica";
                return Err(ApiResponse::bad_request(text));
            }
            ("postgres_version", _) => {
                restart::parse_version(&text).map_err(ApiResponse::bad_request)?;
                request.conditions.postgres_version = Some(text);
            }
            ("timeout", _) => {
                let invalid = || ApiResponse::bad_request("Timeout should be a positive number of seconds");
                request.timeout =
                    Some(parse_duration(&text).filter(|time| !time.is_zero()).ok_or_else(invalid)?);
            }
            ("restart_pending", value) => request.conditions.restart_pending = *value != Value::Bool(false),
            (_, _) => {
                return Err(ApiResponse::bad_request(format!(
                    "Unknown filter for the scheduled restart: {key}"
                )));
            }
        }
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::test_api;
    use primacy_core::output::Reply;
    use primacy_member::status::StatusHandle;

    #[test]
    fn parses_patroni_bodies() {
        let request = parse(br#"{"role": "replica", "postgres_version": "15.19", "restart_pending": true, "timeout": "2min"}"#);
        let request = request.map_err(|response| response.body).expect("a valid request");
        assert_eq!((request.at, request.timeout), (None, Some(Duration::from_secs(120))));
        let role = Some("replica".into());
        let postgres_version = Some("15.19".into());
        assert_eq!(request.conditions, RestartConditions { role, postgres_version, restart_pending: true });
        assert!(parse(b"").is_ok() && parse(b"{}").is_ok());
        let refused = |body: &str| parse(body.as_bytes()).expect_err("a refusal").body;
        assert_eq!(refused(r#"{"timeout": 0}"#), "Timeout should be a positive number of seconds");
        assert_eq!(refused(r#"{"colour": 1}"#), "Unknown filter for the scheduled restart: colour");
        assert!(refused(r#"{"role": "master"}"#).contains("primary, standby_leader, or replica"));
        assert!(refused(r#"{"postgres_version": 15}"#).contains("such as 15.18"));
        assert!(
            refused(r#"{"schedule": "2099-01-01T00:00"}"#).contains("mandatory for the scheduled restart")
        );
    }

    #[tokio::test]
    async fn outcomes_use_patroni_status_codes() {
        let (status, mut commands) = StatusHandle::new();
        let dir = std::env::temp_dir().join(format!("primacy-api-restart-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a directory");
        let api = Api { restarts: RestartScheduler::load(status.clone(), &dir), status, ..test_api("") };
        let cancel = async || delete(State(api.clone()), OptionalBody("".into())).await.code;
        let call = async |body: &'static str| {
            let (Ok(response) | Err(response)) = post(State(api.clone()), OptionalBody(body.into())).await;
            (response.code.as_u16(), response.body)
        };
        let later = r#"{"schedule": "2099-01-01T00:00Z"}"#;
        assert_eq!(call(later).await, (202, "Restart scheduled".into()));
        assert_eq!(call(later).await, (409, "Another restart is already scheduled".into()));
        assert_eq!(cancel().await, StatusCode::OK);
        assert_eq!(cancel().await, StatusCode::NOT_FOUND);
        assert_eq!(call(r#"{"schedule": "2001-01-01T00:00Z"}"#).await.0, 422);
        assert!(
            call(r#"{"restart_pending": true}"#).await.1.starts_with("restart conditions are not satisfied")
        );
        assert_eq!(call(r#"{"timeout": 1}"#).await, (503, "postgres is still starting".into()));
        // The restart that timed out is still running.
        commands.recv().await.expect("a command");
        let answered = async {
            let (_, reply, _) = commands.recv().await.expect("a command");
            reply.send(Reply::Restarted).expect("the handler is waiting");
        };
        assert_eq!(tokio::join!(call(""), answered).0, (200, "restarted successfully".into()));
        std::fs::remove_dir_all(&dir).expect("removed");
    }
}
