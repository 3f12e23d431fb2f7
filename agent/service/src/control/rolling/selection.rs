//! Decides from a member's status document whether it needs a restart, and what that restart would change.

use crate::control::restart::parse_version;
use crate::status::MemberStatus;
use primacy_postgres::is_hot_standby_limit;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The members to restart. Without a condition, each is restarted once.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Only these members; all if `None`.
    pub names: Option<BTreeSet<String>>,
    /// Only members with a parameter that needs a restart.
    pub pending: bool,
    /// Only members that run a version older than this.
    pub older_than: Option<String>,
}

/// The reasons for one member's restart; see [`primacy_core::policy::rolling_restart::Member`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Need {
    pub due: bool,
    pub lowers_limit: bool,
    pub raises: bool,
}

impl Selection {
    /// `status` is the member's `GET /patroni` document. `restarted` is set if it has restarted since the rollout began.
    pub(super) fn need(&self, name: &str, status: &MemberStatus, restarted: bool) -> Need {
        let counts_limits = self.pending || self.older_than.is_none();
        let lowered = if counts_limits { lowered_limits(&status.pending_restart_reason) } else { Vec::new() };
        let wanted = self.older_than.as_deref().and_then(|version| parse_version(version).ok());
        let is_older = wanted.map(|wanted| status.server_version < Some(wanted));
        let lowers_limit = lowered.contains(&true);
        let due = match (self.pending, is_older) {
            (false, None) => !restarted || lowers_limit,
            (pending, is_older) => (!pending || status.pending_restart) && is_older != Some(false),
        };
        let due = due && self.names.as_ref().is_none_or(|names| names.contains(name));
        Need { due, lowers_limit, raises: lowered.contains(&false) || is_older == Some(true) }
    }

    /// The conditions for `POST /restart`, with which the member checks again that it needs the restart.
    pub(super) fn conditions(&self) -> Value {
        json!({"restart_pending": self.pending, "postgres_version": self.older_than})
    }
}

/// For each limit such as `max_connections` among the pending parameters, whether the restart lowers it.
pub fn lowered_limits<'a>(pending: impl IntoIterator<Item = (&'a String, &'a Value)>) -> Vec<bool> {
    let number = |value: &Value| value.as_str()?.parse::<u64>().ok();
    let limits = pending.into_iter().filter(|(name, _)| is_hot_standby_limit(name));
    limits.map(|(_, it)| number(&it["new_value"]) < number(&it["old_value"])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(parameter: &str, old: &str, new: &str) -> MemberStatus {
        let reason = json!({parameter: {"old_value": old, "new_value": new}});
        let document =
            json!({"server_version": 150_018, "pending_restart": true, "pending_restart_reason": reason});
        serde_json::from_value(document).expect("a status")
    }

    #[test]
    fn limits_are_compared_as_numbers() {
        let pending = Selection { pending: true, ..Selection::default() };
        let need = |parameter, old, new| pending.need("a", &status(parameter, old, new), true);
        assert_eq!(
            need("max_connections", "100", "90"),
            Need { due: true, lowers_limit: true, raises: false }
        );
        assert_eq!(
            need("max_connections", "90", "100"),
            Need { due: true, lowers_limit: false, raises: true }
        );
        assert_eq!(need("shared_buffers", "128MB", "32MB"), Need { due: true, ..Need::default() });
        assert!(!pending.need("a", &MemberStatus::default(), false).due);
    }

    #[test]
    fn all_conditions_must_hold() {
        let idle = MemberStatus { server_version: Some(150_018), ..MemberStatus::default() };
        let lowered = status("max_connections", "100", "90");
        let older =
            |version: &str| Selection { older_than: Some(version.to_owned()), ..Selection::default() };
        assert_eq!(
            older("15.19").need("a", &lowered, true),
            Need { due: true, lowers_limit: false, raises: true }
        );
        assert!(!older("15.18").need("a", &lowered, false).due);
        assert!(!Selection { pending: true, ..older("15.19") }.need("a", &idle, false).due);
        assert!(
            !Selection { names: Some(["b".to_owned()].into()), ..older("15.19") }.need("a", &idle, false).due
        );
        let all = Selection::default();
        let due = [(&idle, false), (&idle, true), (&lowered, true)]
            .map(|(status, done)| all.need("a", status, done).due);
        assert_eq!(due, [true, false, true]);
    }
}
