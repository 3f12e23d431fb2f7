//! With `primacy.automatic_restart`, the leader's agent runs a rolling restart when a parameter needs one.

use super::command;
use crate::command::failure::Failure;
use crate::handles::Handles;
use primacy_core::policy::procedure::Restart;
use primacy_member::host::clock::now;
use primacy_member::host::clock::tick;
use primacy_member::settings::Section;
use primacy_store::records::member_key::field;
use primacy_store::records::procedure;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit for each restart, and for each wait for a member, in seconds.
const STEP_TIMEOUT: u32 = 300;
/// The pause after a rolling restart has stopped, unless the pending parameters change meanwhile.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// A rolling restart that has stopped.
struct Stopped {
    reason: String,
    /// The pending parameters at that time.
    pending: BTreeMap<String, Section>,
    retry_at: Instant,
}

/// Starts rolling restarts until the agent exits.
pub async fn run(agent: Handles) {
    let mut attempts: BTreeMap<String, String> = BTreeMap::new();
    let mut stopped: Option<Stopped> = None;
    loop {
        tick(POLL_INTERVAL).await;
        let pending = pending_parameters(&agent);
        // A member keeps its entry until it runs without pending parameters, so that it is not restarted in a
        // loop.
        attempts.retain(|name, _| pending.contains_key(name) || !is_running(&agent, name));
        let must_wait =
            stopped.as_ref().is_some_and(|last| last.pending == pending && Instant::now() < last.retry_at);
        if pending.is_empty() || !is_in_charge(&agent) || must_wait {
            continue;
        }
        let contents = agent.directory.get();
        if procedure::find(&contents).is_some_and(|procedure| !procedure.has_ended()) {
            continue;
        }
        let mut goal = Restart { is_automatic: true, timeout: STEP_TIMEOUT, ..Restart::default() };
        goal.selection.pending = true;
        goal.attempts.clone_from(&attempts);
        let restart = command::run(&agent.client, goal, |step| report(&agent, step));
        let result = tokio::select! {
            ended = restart => {
                attempts = ended.goal.attempts;
                ended.result
            }
            () = switched_off(&agent) => Ok(()),
        };
        let Err(Failure(_, reason)) = result else {
            stopped = None;
            continue;
        };
        if stopped.is_none_or(|last| last.reason != reason) {
            report_stop(&agent, &reason);
        }
        stopped = Some(Stopped {
            reason,
            pending: pending_parameters(&agent),
            retry_at: Instant::now() + RETRY_DELAY,
        });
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

fn report_stop(agent: &Handles, reason: &str) {
    let message = format!("automatic restart stopped: {reason}");
    tracing::warn!("{message}");
    agent.status.events.emit("automatic_restart", &message, &json!({"stopped": true}));
}
