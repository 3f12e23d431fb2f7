//! The role under which a synchronous standby is shown.

use primacy_core::Config;
use primacy_core::status::SyncRole;
use primacy_member::settings::Section;
use serde_json::Value;

/// The role to show for a standby that has `role` in the quorum record. In quorum mode every listed standby is a quorum
/// standby, even if so few remain that each commit waits for all of them.
pub(super) fn shown(role: SyncRole, quorum_mode: bool) -> SyncRole {
    if quorum_mode { SyncRole::Quorum } else { role }
}

/// Whether this member runs with `synchronous_mode: quorum`.
pub fn is_quorum_mode(config: &Config) -> bool {
    config.acks > 0 && !config.chosen
}

/// Whether the dynamic configuration has `synchronous_mode: quorum`, which is the default.
pub(super) fn sets_quorum_mode(dynamic: &Section) -> bool {
    match dynamic.get("synchronous_mode") {
        None | Some(Value::Null) => true,
        Some(mode) => mode.as_str().is_some_and(|mode| mode.eq_ignore_ascii_case("quorum")),
    }
}
