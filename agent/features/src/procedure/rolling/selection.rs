//! Decides from a member's status document whether it needs a restart, and what that restart would change.

use crate::restart::parse_version;
use primacy_core::policy::procedure::Selection;
use primacy_member::status::MemberStatus;
use primacy_postgres::is_hot_standby_limit;
use serde_json::Value;

/// The reasons for one member's restart; see [`primacy_core::policy::rolling_restart::Member`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Need {
    pub due: bool,
    pub lowers_limit: bool,
    pub raises: bool,
}

/// `status` is the member's `GET /patroni` document. `restarted` is set if it has restarted since the rollout
/// began.
pub(super) fn need(selection: &Selection, name: &str, status: &MemberStatus, restarted: bool) -> Need {
    let counts_limits = selection.pending || selection.older_than.is_none();
    let lowered = if counts_limits { lowered_limits(&status.pending_restart_reason) } else { Vec::new() };
    let wanted = selection.older_than.as_deref().and_then(|version| parse_version(version).ok());
    let is_older = wanted.map(|wanted| status.server_version < Some(wanted));
    let lowers_limit = lowered.contains(&true);
    let due = match (selection.pending, is_older) {
        (false, None) => !restarted || lowers_limit,
        (pending, is_older) => (!pending || status.pending_restart) && is_older != Some(false),
    };
    let due = due && selection.names.as_ref().is_none_or(|names| names.contains(name));
    let due =
        due && selection.parameter.as_ref().is_none_or(|it| status.pending_restart_reason.contains_key(it));
    Need { due, lowers_limit, raises: lowered.contains(&false) || is_older == Some(true) }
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
    use serde_json::json;

    fn status(parameter: &str, old: &str, new: &str) -> MemberStatus {
        let reason = json!({parameter: {"old_value": old, "new_value": new}});
        let document =
            json!({"server_version": 150_018, "pending_restart": true, "pending_restart_reason": reason});
        serde_json::from_value(document).expect("a status")
    }

    fn selection(pending: bool, older_than: Option<&str>) -> Selection {
        Selection { pending, older_than: older_than.map(str::to_owned), ..Selection::default() }
    }

    #[test]
    fn limits_are_compared_as_numbers() {
        let of = |parameter, old, new| need(&selection(true, None), "a", &status(parameter, old, new), true);
        assert_eq!(of("max_connections", "100", "90"), Need { due: true, lowers_limit: true, raises: false });
        assert_eq!(of("max_connections", "90", "100"), Need { due: true, lowers_limit: false, raises: true });
        assert_eq!(of("shared_buffers", "128MB", "32MB"), Need { due: true, ..Need::default() });
        assert!(!need(&selection(true, None), "a", &MemberStatus::default(), false).due);
    }

    #[test]
    fn all_conditions_must_hold() {
        let idle = MemberStatus { server_version: Some(150_018), ..MemberStatus::default() };
        let lowered = status("max_connections", "100", "90");
        let mut older = selection(false, Some("15.19"));
        assert_eq!(need(&older, "a", &lowered, true), Need { due: true, lowers_limit: false, raises: true });
        assert!(!need(&selection(false, Some("15.18")), "a", &lowered, false).due);
        assert!(!need(&selection(true, Some("15.19")), "a", &idle, false).due);
        older.names = Some(["b".to_owned()].into());
        assert!(!need(&older, "a", &idle, false).due);
        let mut all = Selection::default();
        let due = [(&idle, false), (&idle, true), (&lowered, true)]
            .map(|(status, done)| need(&all, "a", status, done).due);
        assert_eq!(due, [true, false, true]);
        all.parameter = Some("archive_mode".to_owned());
        assert!(!need(&all, "a", &lowered, false).due);
    }
}
