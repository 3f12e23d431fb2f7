//! Requests a rolling restart, and waits for its end.

use crate::command::failure::Failure;
use crate::procedure::command::{self, result};
use primacy_core::policy::procedure::{Goal, Procedure, Restart};
use primacy_store::StoreClient;

/// The end of a rolling restart.
pub struct Outcome {
    /// The goal, with the members that were restarted.
    pub goal: Restart,
    pub result: Result<(), Failure>,
}

/// Runs a rolling restart, or follows the same one if that is in progress, and passes each step to `report`.
pub async fn run(store: &StoreClient, goal: Restart, report: impl Fn(&str)) -> Outcome {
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
