//! With `primacy.automatic_restart`, the leader's agent runs a rolling restart when a parameter needs one.

use super::command;
use crate::config::Section;
use crate::control::Handles;
use crate::control::failure::Failure;
use crate::host::clock::now;
use crate::host::clock::tick;
use crate::store::member_key::field;
use crate::store::procedure;
use primacy_core::policy::procedure::Restart;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit for each restart, and for each wait for a member, in seconds.
const STEP_TIMEOUT: u32 = 300;
/// The pause after a rolling restart has stopped, unless the pending parameters change meanwhile.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Starts rolling restarts until the agent exits.
pub async fn run(agent: Handles) {
    let (mut attempts, mut last_failure) = (BTreeMap::new(), String::new());
    let mut retry = (BTreeMap::new(), Instant::now());
    loop {
        tick(POLL_INTERVAL).await;
        let pending = pending_parameters(&agent);
        // A member keeps its entry until it runs without pending parameters, so that it is not restarted in a loop.
        attempts.retain(|name: &String, _| pending.contains_key(name) || !is_running(&agent, name));
        if pending.is_empty() || !is_in_charge(&agent) || (pending == retry.0 && Instant::now() < retry.1) {
            continue;
        }
        let (settings, contents, mut goal) =
            (agent.settings.get(), agent.directory.get(), Restart::default());
        if procedure::find(&contents).is_some_and(|procedure| !procedure.has_ended()) {
            continue;
        }
        (goal.is_automatic, goal.timeout, goal.selection.pending) = (true, STEP_TIMEOUT, true);
        goal.attempts.clone_from(&attempts);
        let result = tokio::select! {
            ended = command::run(&agent.client, &settings, &contents, goal, |step| report(&agent, step)) => {
                attempts = ended.goal.attempts;
                ended.result
            }
            () = switched_off(&agent) => Ok(()),
        };
        match result {
            Ok(()) => last_failure.clear(),
            Err(Failure(_, reason)) => {
                retry = (pending_parameters(&agent), Instant::now() + RETRY_DELAY);
                if reason != last_failure {
                    let message = format!("automatic restart stopped: {reason}");
                    tracing::warn!("{message}");
                    agent.status.events.emit("automatic_restart", &message, &json!({"stopped": true}));
                    last_failure = reason;
                }
            }
        }
    }
}

/// The pending parameters of each member that has any.
fn pending_parameters(agent: &Handles) -> BTreeMap<String, Section> {
    let contents = agent.directory.get();
    let members = contents.members.iter();
    members
        .filter_map(|(name, key)| Some((name.clone(), key.get(field::PENDING_RESTART_REASON).known()?)))
        .collect()
}

fn is_running(agent: &Handles, name: &str) -> bool {
    agent.directory.get().members.get(name).is_some_and(|key| key.state == "running")
}

fn is_in_charge(agent: &Handles) -> bool {
    let status = agent.status.node().map(|node| node.status(now()));
    agent.settings.get().automatic_restart
        && status.is_some_and(|status| (status.is_primary || status.is_standby_leader) && !status.is_paused)
}

async fn switched_off(agent: &Handles) {
    let _ = agent.settings.subscribe().wait_for(|settings| !settings.automatic_restart).await;
}

fn report(agent: &Handles, step: &str) {
    let message = format!("automatic restart for pending parameters: {step}");
    tracing::info!("{message}");
    agent.status.events.emit("automatic_restart", &message, &json!({"stopped": false}));
}
