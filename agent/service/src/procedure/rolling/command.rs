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
use primacy_core::policy::procedure::{Goal, Restart, Stage};
use serde_json::json;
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

/// Runs a rolling restart, or follows the same one if that is in progress, and passes each step to `report`. `settings` must include
/// the dynamic configuration.
pub async fn run(
    store: &StoreClient,
    settings: &Settings,
    contents: &Contents,
    goal: Restart,
    report: impl Fn(&str),
) -> Outcome {
    let is_same = |other: &Goal| matches!(other, Goal::Restart(it) if it.selection == goal.selection && !goal.is_automatic);
    if !too_old(contents).is_empty() {
        return match command::require_none(contents) {
            Ok(()) => run_over_rest(store, settings, contents, goal, report).await.0,
            Err(failure) => Outcome { goal, result: Err(failure) },
        };
    }
    let ended = async {
        let begun = command::begin(store, &Goal::Restart(goal.clone()), is_same).await?;
        command::follow(store, &begun, report).await
    };
    match ended.await {
        Ok(ended) => {
            let result = result(&ended.stage);
            Outcome { goal: if let Goal::Restart(goal) = ended.goal { goal } else { goal }, result }
        }
        Err(failure) => Outcome { goal, result: Err(failure) },
    }
}

/// Agents of release 0.2.0 and earlier ignore procedures. The caller then chooses each step, and sends it to the member. Also returns
/// the number of steps.
pub(crate) async fn run_over_rest(
    store: &StoreClient,
    settings: &Settings,
    contents: &Contents,
    goal: Restart,
    report: impl Fn(&str),
) -> (Outcome, usize) {
    let (began, limit) = (Instant::now(), Duration::from_secs(goal.timeout.into()) + RESPONSE_MARGIN);
    let (mut chooser, mut steps) = (Chooser::new(goal, began, true), 0);
    let last = loop {
        let stage = chooser.poll(store, settings).await;
        chooser.log.drain(..).for_each(|line| report(&line));
        let (name, path, body) = match stage {
            Some(Stage::Restart { member, is_leader, .. }) => {
                let mut body = json!(conditions(&chooser.goal, is_leader));
                body["timeout"] = json!(chooser.goal.timeout);
                (member, "/restart", body)
            }
            Some(Stage::Switchover { leader, candidate }) => {
                (leader.clone(), "/switchover", json!({"leader": leader, "candidate": candidate}))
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
        (chooser, steps) = (Chooser::new(chooser.goal, began, false), steps + 1);
    };
    (Outcome { goal: chooser.goal, result: result(&last) }, steps)
}
