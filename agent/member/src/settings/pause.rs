//! The keys of the dynamic configuration that describe maintenance mode.

use super::section::Section;
use jiff::Timestamp;
use serde_json::{Value, json};

/// Patroni's key: true while the cluster is in maintenance mode.
pub const PAUSE: &str = "pause";
/// The time at which maintenance mode ends automatically.
pub const UNTIL: &str = "pause_until";
/// The operator's reason for maintenance mode.
pub const REASON: &str = "pause_reason";

const KEYS: [&str; 3] = [PAUSE, UNTIL, REASON];

/// The patch that turns maintenance mode on.
pub fn enable(until: Option<Timestamp>, reason: Option<&str>) -> Section {
    let until = until.map(|until| until.to_string());
    section([(PAUSE, json!(true)), (UNTIL, json!(until)), (REASON, json!(reason))])
}

/// The patch that turns maintenance mode off.
pub fn disable() -> Section {
    section([(PAUSE, Value::Null)])
}

fn section<const N: usize>(pairs: [(&str, Value); N]) -> Section {
    pairs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Removes all keys of maintenance mode from a dynamic configuration.
pub fn without(mut dynamic: Section) -> Section {
    dynamic.retain(|key, _| !KEYS.contains(&key.as_str()));
    dynamic
}

/// Returns `dynamic` with the maintenance mode keys of `source`.
pub fn with_keys_of(dynamic: Section, source: &Section) -> Section {
    let mut dynamic = without(dynamic);
    dynamic.extend(KEYS.iter().filter_map(|key| Some((key.to_string(), source.get(*key)?.clone()))));
    dynamic
}

/// Removes the end time and the reason from `current` if `changes` sets or removes `pause`. Patroni's tools change
/// only that key, so the details of one pause would otherwise apply to the next.
pub fn clear_details(current: &mut Section, changes: &Section) {
    if changes.contains_key(PAUSE) {
        for key in [UNTIL, REASON] {
            current.shift_remove(key);
        }
    }
}

/// The end time and the reason, where given; `None` if maintenance mode is off.
pub fn details(dynamic: &Section) -> Option<(Option<&str>, Option<&str>)> {
    let text = |key: &str| dynamic.get(key).and_then(Value::as_str);
    (dynamic.get(PAUSE) == Some(&json!(true))).then(|| (text(UNTIL), text(REASON)))
}
