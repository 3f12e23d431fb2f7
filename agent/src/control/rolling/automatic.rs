//! With `primacy.automatic_restart`, the leader's agent runs a rolling restart when a parameter needs one.

use super::rollout::{Attempts, Rollout};
use super::selection::Selection;
use crate::config::live::LiveSettings;
use crate::host::clock::now;
use crate::host::clock::tick;
use crate::status::StatusHandle;
use crate::store::StoreClient;
use crate::store::directory::Directory;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit for each restart, and for each wait for a member.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// The pause after a rolling restart has stopped, unless the pending parameters change meanwhile.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The task that starts rolling restarts.
pub struct AutomaticRestart {
    /// Used to read the cluster's state.
    pub client: StoreClient,
    /// The source of the option, and of the credentials for other members.
    pub settings: LiveSettings,
    /// Tells whether this member leads, and receives the events.
    pub status: StatusHandle,
    /// The source of the members' pending parameters.
    pub directory: Directory,
}

impl AutomaticRestart {
    /// Runs until the agent exits.
    pub async fn run(self) {
        let (mut attempts, mut last_failure) = (Attempts::new(), String::new());
        let mut retry = (BTreeMap::new(), Instant::now());
        loop {
            tick(POLL_INTERVAL).await;
            let pending = self.pending();
            // A member keeps its entry until it runs without pending parameters, so that it is not restarted in a loop.
            attempts.retain(|name, _| pending.contains_key(name) || !self.is_running(name));
            if pending.is_empty() || !self.is_in_charge() || (pending == retry.0 && Instant::now() < retry.1)
            {
                continue;
            }
            let (settings, selection) =
                (self.settings.get(), Selection { pending: true, ..Selection::default() });
            let mut rollout = Rollout::new(&self.client, &settings, selection, STEP_TIMEOUT);
            (rollout.automatic, rollout.attempts) = (true, attempts);
            let result = tokio::select! {
                result = rollout.run(|step| self.report(step)) => result,
                () = self.switched_off() => Ok(0),
            };
            attempts = rollout.attempts;
            match result {
                Ok(_) => last_failure.clear(),
                Err(stopped) => {
                    retry = (self.pending(), Instant::now() + RETRY_DELAY);
                    if stopped.reason != last_failure {
                        let message = format!("automatic restart stopped: {}", stopped.reason);
                        tracing::warn!("{message}");
                        self.status.events.emit("automatic_restart", &message, &json!({"stopped": true}));
                        last_failure = stopped.reason;
                    }
                }
            }
        }
    }

    /// The pending parameters of each member that has any.
    fn pending(&self) -> BTreeMap<String, Value> {
        let contents = self.directory.lock();
        let members = contents.members.iter();
        members
            .filter_map(|(name, key)| Some((name.clone(), key.more.get("pending_restart_reason")?.clone())))
            .collect()
    }

    fn is_running(&self, name: &str) -> bool {
        self.directory.lock().members.get(name).is_some_and(|key| key.state == "running")
    }

    fn is_in_charge(&self) -> bool {
        let status = self.status.lock().status(now());
        self.settings.get().automatic_restart
            && status
                .is_some_and(|status| (status.is_primary || status.is_standby_leader) && !status.is_paused)
    }

    async fn switched_off(&self) {
        let _ = self.settings.subscribe().wait_for(|settings| !settings.automatic_restart).await;
    }

    fn report(&self, step: &str) {
        let message = format!("automatic restart for pending parameters: {step}");
        tracing::info!("{message}");
        self.status.events.emit("automatic_restart", &message, &json!({"stopped": false}));
    }
}
