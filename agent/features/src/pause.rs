//! Maintenance mode, which Patroni calls a pause. It is stored in the dynamic configuration.
//!
//! Every member passes changes of the mode to its node, and tries to remove the keys once `pause_until` has passed.

use crate::handles::Handles;
use crate::schedule::wall_time;
use jiff::Timestamp;
use primacy_core::Command;
use primacy_core::policy::schedule::Pause;
use primacy_member::host::clock::tick;
use primacy_member::settings::{STORE, Section, parse_time, pause};
use primacy_store::records::dynamic_config::{Change, ChangeError, Stored, change, save_pause};
use std::time::Duration;

/// How often `pause_until` is compared with the wall clock.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a slow disk may delay a change of the mode.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Follows the maintenance mode keys of the dynamic configuration until the agent exits. `paused` is the mode with which the
/// node started.
///
/// This task is independent of reloads, so that an invalid key elsewhere cannot keep the node out of maintenance mode.
pub async fn run(agent: Handles, mut paused: bool) {
    let mut dynamic = agent.directory.dynamic_changed.subscribe();
    dynamic.mark_changed();
    let mut is_timed = false;
    loop {
        tokio::select! {
            Ok(()) = dynamic.changed() => {}
            () = tick(POLL_INTERVAL), if is_timed => {}
            else => return,
        }
        let contents = agent.directory.get();
        // An agent that starts without the store takes the mode from its local copy. `primacy resume` could not end it
        // if the store has no configuration, as in a cluster that was removed and created again.
        if contents.is_loaded && contents.last_dynamic.is_none() && std::mem::take(&mut paused) {
            agent.status.send(Command::Pause(false));
        }
        let Some(Stored { section, revision }) = contents.dynamic.clone() else { continue };
        is_timed = [pause::UNTIL, pause::REASON].iter().any(|key| section.contains_key(*key));
        let enabled = pause::details(&section).is_some();
        if std::mem::replace(&mut paused, enabled) != enabled {
            // `primacy pause --wait` returns once the node has the mode, and the operator may then stop the agent.
            save(&agent, section.clone()).await;
            agent.status.send(Command::Pause(enabled));
        }
        let Some(cleared) = without_expired_pause(&section, Timestamp::now()) else { continue };
        match change(&agent.client, Change::Replace(cleared, Some(revision)), async |_, _| Ok(())).await {
            // A conflict usually means that another member removed the keys first.
            Ok(_) | Err(ChangeError::Conflict) => {}
            Err(error) => {
                tracing::warn!(%error, "could not remove the expired maintenance mode keys from {STORE}; retrying");
            }
        }
    }
}

/// Saves the mode for a start without the store. The write continues after [`SAVE_TIMEOUT`].
async fn save(agent: &Handles, section: Section) {
    let run_dir = agent.settings.get().postgres.run_dir();
    let write = tokio::spawn(async move {
        if let Err(error) = save_pause(section, &run_dir).await {
            tracing::warn!(%error, "could not save maintenance mode; a start without {STORE} would use the previous mode");
        }
    });
    let _ = tokio::time::timeout(SAVE_TIMEOUT, write).await;
}

/// Returns `dynamic` without the maintenance mode keys if they are due for removal.
fn without_expired_pause(dynamic: &Section, now: Timestamp) -> Option<Section> {
    let details = pause::details(dynamic);
    let keys = Pause {
        enabled: details.is_some(),
        until: details.and_then(|(until, _)| parse_time(until?).ok()).map(wall_time),
        has_details: [pause::UNTIL, pause::REASON].iter().any(|key| dynamic.contains_key(*key)),
    };
    keys.should_clear(wall_time(now)).then(|| pause::without(dynamic.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_member::settings::patch;
    use serde_json::{Value, json};

    fn section(value: Value) -> Section {
        serde_json::from_value(value).expect("an object")
    }

    #[test]
    fn pause_expires_and_its_deadline_does_not_carry_over() {
        let until: Timestamp = "2026-12-24T03:00:00Z".parse().expect("a time");
        let offset = |seconds| until + jiff::SignedDuration::from_secs(seconds);
        let mut dynamic = Section::new();
        let mut apply = |change: Section| {
            pause::clear_details(&mut dynamic, &change);
            patch(&mut dynamic, change);
            dynamic.clone()
        };
        let timed = apply(pause::enable(Some(until), Some("new kernels")));
        assert_eq!(pause::details(&timed), Some((Some("2026-12-24T03:00:00Z"), Some("new kernels"))));
        assert_eq!(without_expired_pause(&timed, offset(-1)), None);
        assert_eq!(without_expired_pause(&timed, offset(0)), Some(Section::new()));
        assert_eq!(apply(pause::disable()), Section::new());
        let from_patronictl = apply(section(json!({"pause": true})));
        assert_eq!(pause::details(&from_patronictl), Some((None, None)));
        assert_eq!(without_expired_pause(&from_patronictl, offset(1)), None);
        let ended = section(json!({"pause": false, "pause_reason": "new kernels", "ttl": 5}));
        assert_eq!(without_expired_pause(&ended, offset(-1)), Some(section(json!({"ttl": 5}))));
    }
}
