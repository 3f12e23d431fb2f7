//! Helpers shared by the schedulers.

use jiff::Timestamp;
use primacy_core::policy::schedule::{CancelReason, MAX_DELAY, WallTime};
use primacy_member::status::StatusHandle;
use serde_json::json;

/// Converts a timestamp for the core's scheduling policy.
pub(crate) fn wall_time(time: Timestamp) -> WallTime {
    WallTime(time.as_microsecond())
}

/// Explains a cancellation to the operator.
pub(crate) fn describe(reason: CancelReason) -> String {
    match reason {
        CancelReason::Overdue => format!("it could not be started within {MAX_DELAY} of its time"),
        CancelReason::LeaderChanged => "the leader has changed since it was scheduled".to_owned(),
        CancelReason::AlreadyRestarted => "PostgreSQL has been restarted since it was scheduled".to_owned(),
        CancelReason::Paused => "the cluster is in maintenance mode".to_owned(),
        CancelReason::ConditionNotMet => "its conditions are not satisfied".to_owned(),
    }
}

/// Logs the outcome of a scheduled action and emits it as a `planned` event.
pub(crate) fn report(status: &StatusHandle, message: &str) {
    tracing::info!("{message}");
    status.events.emit("planned", &message, &json!({}));
}
