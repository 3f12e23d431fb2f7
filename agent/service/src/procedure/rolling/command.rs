//! Requests a rolling restart, and waits for its end.

use super::chooser::{Chooser, POLL_INTERVAL};
use super::work::{conditions, had_no_effect};
use crate::config::Settings;
use crate::control::failure::Failure;
use crate::http;
use crate::procedure::command::{self, result};
use crate::store::StoreClient;
use crate::store::directory::Contents;
use crate::store::procedure::too_old;
use primacy_core::Name;
use primacy_core::policy::procedure::{Goal, Procedure, Restart, Stage};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// By how much a member's response may come later than the timeout that it was given.
const RESPONSE_MARGIN: Duration = Duration::from_secs(25);

/// The end of a rolling restart.
pub struct Outcome {
    /// The goal, with the members that were restarted.
    pub goal: Restart,
    pub result: Result<(), Failure>,
}

/// Runs a rolling restart, or follows the same one if that is in progress, and passes each step to `report`.
/// `settings` must include the dynamic configuration.
pub async fn run(
    store: &StoreClient,
    settings: &Settings,
    contents: &Contents,
    goal: Restart,
    report: impl Fn(&str),
) -> Outcome {
    if !too_old(contents).is_empty() {
        return match command::require_none(contents) {
            Ok(()) => run_over_rest(store, settings, contents, goal, report).await.0,
            Err(failure) => Outcome { goal, result: Err(failure) },
        };
    }
    let ended = match run_as_procedure(store, &goal, report).await {
        Ok(ended) => ended,
        Err(failure) => return Outcome { goal, result: Err(failure) },
    };
    let result = result(&ended.stage);
    match ended.goal {
        Goal::Restart(stored) => Outcome { goal: stored, result },
        _ => Outcome { goal, result },
    }
}

async fn run_as_procedure(
    store: &StoreClient,
    goal: &Restart,
    report: impl Fn(&str),
) -> Result<Procedure, Failure> {
    let is_same = |other: &Goal| match other {
        Goal::Restart(other) => other.selection == goal.selection && !goal.is_automatic,
        _ => false,
    };
    let begun = command::begin(store, &Goal::Restart(goal.clone()), is_same).await?;
    command::follow(store, &begun, report).await
}

/// One step of [`run_over_rest`].
struct Request {
    member: Name,
    path: &'static str,
    body: Value,
}

/// Agents of release 0.2.0 and earlier ignore procedures. The caller then chooses each step, and sends it to
/// the member. Also returns the number of steps.
async fn run_over_rest(
    store: &StoreClient,
    settings: &Settings,
    contents: &Contents,
    goal: Restart,
    report: impl Fn(&str),
) -> (Outcome, usize) {
    let began = Instant::now();
    let limit = Duration::from_secs(goal.timeout.into()) + RESPONSE_MARGIN;
    let mut chooser = Chooser::new(goal, began, true);
    let mut steps = 0;
    let last = loop {
        let stage = chooser.poll(store, settings).await;
        for line in chooser.log.drain(..) {
            report(&line);
        }
        let Request { member: name, path, body } = match stage {
            Some(Stage::Restart { member, is_leader, .. }) => {
                let mut body = json!(conditions(&chooser.goal, is_leader));
                body["timeout"] = json!(chooser.goal.timeout);
                Request { member, path: "/restart", body }
            }
            Some(Stage::Switchover { leader, candidate }) => {
                let body = json!({"leader": leader, "candidate": candidate});
                Request { member: leader, path: "/switchover", body }
            }
            Some(last) => break last,
            None => {
                sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        let Some(endpoint) = contents.members.get(name.as_str()).and_then(|key| key.api_endpoint()) else {
            break Stage::aborted(format!("{name} has published no REST address"));
        };
        let (outcome, reason) =
            match http::command(&settings.rest, &endpoint, path, &body.to_string(), limit).await {
                Ok(answer) => (answer.outcome, answer.text),
                Err(http::Error::NotSent(reason)) => (http::Outcome::Refused, reason),
                Err(http::Error::Unknown(reason)) => (http::Outcome::Unknown, reason),
            };
        if had_no_effect(outcome) {
            chooser.goal.attempts.remove(name.as_str());
        }
        if outcome != http::Outcome::Done {
            break Stage::Aborted {
                reason: format!("{name}: {reason}"),
                is_uncertain: outcome == http::Outcome::Unknown,
            };
        }
        chooser = Chooser::new(chooser.goal, began, false);
        steps += 1;
    };
    (Outcome { goal: chooser.goal, result: result(&last) }, steps)
}
