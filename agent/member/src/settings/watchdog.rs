//! The `watchdog` section.

use super::errors::Errors;
use super::keys;
use primacy_core::{Config, Span};
use primacy_guard::watchdog::{Margin, WatchdogConfig};
use std::path::PathBuf;

/// The `safety_margin` that stands for half of `ttl`.
const HALF_OF_TTL: i64 = -1;

/// The default `safety_margin` of the testing driver, as in Patroni.
const TESTING_MARGIN: i64 = 5;

/// No `safety_margin` shortens the device's timeout below this many seconds. A margin that was chosen for a long `ttl` would
/// otherwise turn a brief stall into a reset once `ttl` is lowered.
const TIMEOUT_MIN: u64 = 10;

/// The settings that decide whether the watchdog may reset the host before the lease deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchdogPolicy {
    /// The device must be a named pipe.
    pub testing: bool,
    /// In seconds, or [`HALF_OF_TTL`].
    safety_margin: Option<i64>,
    monitors_agent: bool,
}

impl WatchdogPolicy {
    /// The guard's settings for a lease of `ttl`.
    pub fn margin(&self, ttl: Span) -> Option<Margin> {
        let ttl = ttl.0 / 1_000_000;
        let timeout = match self.safety_margin? {
            HALF_OF_TTL => ttl / 2,
            margin => ttl.saturating_sub(margin.unsigned_abs()),
        };
        Some(Margin::new(timeout.max(TIMEOUT_MIN), self.monitors_agent))
    }
}

/// The device, unless the watchdog is off.
pub(super) fn device(given: &keys::Watchdog, core: &Config, errors: &mut Errors) -> Option<WatchdogConfig> {
    let mode = given.mode().to_ascii_lowercase();
    let required = match mode.as_str() {
        "off" | "false" | "no" | "disable" | "disabled" => return None,
        "automatic" | "auto" => false,
        "required" | "require" => true,
        _ => {
            errors.push(format!("watchdog.mode: expected off, automatic or required, found {mode:?}"));
            return None;
        }
    };
    let device = given.device.as_deref().filter(|device| !device.is_empty());
    let device = PathBuf::from(device.unwrap_or(keys::Watchdog::default().device()));
    Some(WatchdogConfig { device, authority: core.lease_duration().0, beyond: core.stop_budget.0, required })
}

/// Reads `driver`, `safety_margin` and `monitor`. A bad value of the first two is only a warning, because a member that has one
/// must still start after an upgrade.
pub(super) fn policy(
    given: &keys::Watchdog,
    warnings: &mut Vec<String>,
    errors: &mut Errors,
) -> WatchdogPolicy {
    let driver = given.driver();
    if !["default", "testing"].contains(&driver) {
        warnings
            .push(format!("watchdog.driver: expected default or testing, found {driver:?}; using default"));
    }
    let testing = driver == "testing";
    let safety_margin = given.safety_margin.filter(|margin| *margin >= HALF_OF_TTL);
    if let Some(margin) = given.safety_margin.filter(|_| safety_margin.is_none()) {
        warnings.push(format!(
            "watchdog.safety_margin: expected a number of seconds, or -1 for half of ttl, found {margin}; ignoring it"
        ));
    }
    let safety_margin = safety_margin.or(testing.then_some(TESTING_MARGIN));
    let monitors_agent = match given.monitor.as_deref() {
        None => testing,
        Some("guard") => false,
        Some("agent") => true,
        Some(other) => {
            errors.push(format!("watchdog.monitor: expected guard or agent, found {other:?}"));
            false
        }
    };
    if monitors_agent && safety_margin.is_none() {
        errors.push("watchdog.monitor: agent needs watchdog.safety_margin, for example 5");
    }
    WatchdogPolicy { testing, safety_margin, monitors_agent }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::yaml::read;

    /// The margin for a lease of `ttl` seconds, and all warnings and errors.
    fn parse(section: &str, ttl: u64) -> (Option<Margin>, String) {
        let mut warnings = Vec::new();
        let mut errors = Errors::default();
        let policy = policy(&read(section).expect("valid YAML"), &mut warnings, &mut errors);
        (policy.margin(Span::secs(ttl)), [warnings, errors.0].concat().join("\n"))
    }

    #[test]
    fn the_timeout_is_ttl_less_the_margin_but_never_very_short() {
        for (margin, ttl, timeout) in [(5, 30, 25), (-1, 31, 15), (0, 30, 30), (5, 5, 10), (99, 30, 10)] {
            let parsed = parse(&format!("safety_margin: {margin}"), ttl);
            assert_eq!(parsed, (Some(Margin::new(timeout, false)), String::new()), "{margin} of {ttl}");
        }
    }

    #[test]
    fn a_real_device_resets_the_host_for_a_frozen_agent_only_on_request() {
        assert_eq!(parse("mode: required", 30).0, None);
        assert_eq!(parse("{safety_margin: 5, monitor: agent}", 30).0, Some(Margin::new(25, true)));
        assert_eq!(parse("driver: testing", 30).0, Some(Margin::new(25, true)));
        assert_eq!(parse("{driver: testing, monitor: guard}", 30).0, Some(Margin::new(25, false)));
    }

    #[test]
    fn bad_values_name_their_key_and_set_no_margin() {
        for (section, message) in [
            ("driver: ipmi", "watchdog.driver: expected default or testing"),
            ("safety_margin: -2", "watchdog.safety_margin: expected a number of seconds"),
            ("monitor: host", "watchdog.monitor: expected guard or agent"),
            ("monitor: agent", "needs watchdog.safety_margin"),
        ] {
            let (margin, messages) = parse(section, 30);
            assert!(margin.is_none() && messages.contains(message), "{section}: {messages}");
        }
    }
}
