//! `/restart`: of this member's PostgreSQL, now or at a time to come.

use super::Answer;
use super::switchover::time;
use crate::config::parse_duration;
use crate::control::restart::{self, Conditions, Forgotten, Restarts, Scheduled};
use axum::http::StatusCode;
use jiff::Timestamp;
use primacy_core::Node;
use serde_json::Value;
use std::time::Duration;

/// What was asked for.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Wish {
    at: Option<Timestamp>,
    conditions: Conditions,
    /// An answer is wanted by then. The restart goes on after that.
    within: Option<Duration>,
}

pub(super) async fn post(restarts: &Restarts, body: &[u8]) -> Answer {
    let Wish { at, conditions, within } = match parse(body) {
        Ok(wish) => wish,
        Err(answer) => return answer,
    };
    if let Some(at) = at {
        return schedule(restarts, at, conditions).await;
    }
    if let Some(why) = conditions.unmet(&restarts.board.lock()) {
        let text = format!("restart conditions are not satisfied: {why}");
        return Answer::text(StatusCode::SERVICE_UNAVAILABLE, text);
    }
    let board = restarts.board.clone();
    // Whoever asked may go.
    let mut begun = tokio::spawn(async move { restart::begin(&board).await });
    let done = match within {
        Some(within) => tokio::time::timeout(within, &mut begun).await,
        None => Ok(begun.await),
    };
    match done {
        Ok(Ok(Ok(text))) => Answer::text(StatusCode::OK, text),
        Ok(Ok(Err(why))) => Answer::text(StatusCode::SERVICE_UNAVAILABLE, why),
        Ok(Err(_)) | Err(_) => Answer::text(StatusCode::SERVICE_UNAVAILABLE, "postgres is still starting"),
    }
}

async fn schedule(restarts: &Restarts, schedule: Timestamp, conditions: Conditions) -> Answer {
    let (paused, start) = {
        let seen = restarts.board.lock();
        let start = seen.details.postmaster_start_time.as_ref().map(|start| start.text.clone());
        (seen.node.as_ref().is_some_and(Node::is_paused), start)
    };
    if paused {
        return Answer::text(StatusCode::INTERNAL_SERVER_ERROR, "Can't schedule restart in the paused state");
    }
    if schedule < Timestamp::now() {
        return Answer::text(StatusCode::UNPROCESSABLE_ENTITY, "Cannot schedule restart in the past");
    }
    match restarts.plan(&Scheduled { schedule, postmaster_start_time: start, conditions }).await {
        Ok(true) => Answer::text(StatusCode::ACCEPTED, "Restart scheduled"),
        Ok(false) => Answer::text(StatusCode::CONFLICT, "Another restart is already scheduled"),
        Err(error) => Answer::text(StatusCode::SERVICE_UNAVAILABLE, format!("it can't be kept: {error}")),
    }
}

/// Takes a scheduled one back.
pub(super) async fn delete(restarts: &Restarts) -> Answer {
    match restarts.forget().await {
        Ok(Forgotten::Planned) => Answer::text(StatusCode::OK, "scheduled restart deleted"),
        Ok(Forgotten::Begun) => Answer::text(StatusCode::NOT_FOUND, "the scheduled restart has just begun"),
        Ok(Forgotten::Nothing) => Answer::text(StatusCode::NOT_FOUND, "no restarts are scheduled"),
        Err(error) => Answer::text(StatusCode::SERVICE_UNAVAILABLE, format!("it can't be removed: {error}")),
    }
}

pub(super) fn parse(body: &[u8]) -> Result<Wish, Answer> {
    let bad = |text: String| Answer::text(StatusCode::BAD_REQUEST, text);
    if body.is_empty() {
        return Ok(Wish::default());
    }
    let Ok(Value::Object(body)) = serde_json::from_slice(body) else {
        return Err(bad("expected a JSON object, or nothing".to_owned()));
    };
    let mut wish = Wish::default();
    for (key, value) in body {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match (key.as_str(), &value) {
            (_, Value::Null) => {}
            ("schedule", _) => wish.at = Some(time(&text, "restart")?),
            ("role", _) if ["primary", "standby_leader", "replica"].contains(&text.as_str()) => {
                wish.conditions.role = Some(text);
            }
            ("role", _) => {
                let text = "PostgreSQL role should be either primary, standby_leader, or replica";
                return Err(bad(text.to_owned()));
            }
            ("postgres_version", _) => {
                restart::version(&text).map_err(bad)?;
                wish.conditions.postgres_version = Some(text);
            }
            ("timeout", _) => {
                wish.within = parse_duration(&text).filter(|time| !time.is_zero());
                wish.within
                    .ok_or_else(|| bad("Timeout should be a positive number of seconds".to_owned()))?;
            }
            ("restart_pending", value) => wish.conditions.restart_pending = *value != Value::Bool(false),
            (_, _) => return Err(bad(format!("Unknown filter for the scheduled restart: {key}"))),
        }
    }
    Ok(wish)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::StatusHandle;
    use primacy_core::effect::Reply;

    #[test]
    fn patronis_bodies_are_understood() {
        let wish = parse(br#"{"role": "replica", "postgres_version": "15.19", "restart_pending": true, "timeout": "2min"}"#);
        let wish = wish.map_err(|answer| answer.body).expect("a wish");
        assert_eq!((wish.at, wish.within), (None, Some(Duration::from_secs(120))));
        let (role, postgres_version) = (Some("replica".into()), Some("15.19".into()));
        assert_eq!(wish.conditions, Conditions { role, postgres_version, restart_pending: true });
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
    async fn each_outcome_has_patronis_code() {
        let (board, mut commands) = StatusHandle::new();
        let dir = std::env::temp_dir().join(format!("primacy-api-restart-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        let restarts = Restarts::begin(board, &dir);
        let said = async |body: &str| {
            let Answer { code, body, .. } = post(&restarts, body.as_bytes()).await;
            (code.as_u16(), body)
        };
        let later = r#"{"schedule": "2099-01-01T00:00Z"}"#;
        assert_eq!(said(later).await, (202, "Restart scheduled".into()));
        assert_eq!(said(later).await, (409, "Another restart is already scheduled".into()));
        assert_eq!(delete(&restarts).await.code, StatusCode::OK);
        assert_eq!(delete(&restarts).await.code, StatusCode::NOT_FOUND);
        assert_eq!(said(r#"{"schedule": "2001-01-01T00:00Z"}"#).await.0, 422);
        assert!(
            said(r#"{"restart_pending": true}"#).await.1.starts_with("restart conditions are not satisfied")
        );
        assert_eq!(said(r#"{"timeout": 1}"#).await, (503, "postgres is still starting".into()));
        // That one goes on.
        commands.recv().await.expect("a command");
        let answered = async {
            let (_, reply) = commands.recv().await.expect("a command");
            reply.send(Reply::Restarted).expect("somebody waits");
        };
        assert_eq!(tokio::join!(said(""), answered).0, (200, "restarted successfully".into()));
        std::fs::remove_dir_all(&dir).expect("removed");
    }
}
