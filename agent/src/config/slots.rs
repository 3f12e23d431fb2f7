//! The settings for replication slots.

use super::errors::Errors;
use super::raw::Dcs;
use super::time::{DURATION_SYNTAX, parse_duration};
use primacy_core::Span;
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use std::time::Duration;

/// The slots to keep in addition to those of the present members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Slots {
    /// How long a member's slot is kept after the member was last seen.
    pub member_ttl: Span,
    /// The names of the permanent physical slots, which exist on every member.
    pub permanent: BTreeSet<String>,
}

/// Reads the slot settings of the dynamic configuration. Logical slots are not supported; their keys are
/// added to `ignored`.
pub(super) fn config(given: &Dcs, ignored: &mut Vec<String>, errors: &mut Errors) -> Slots {
    let member_ttl = member_ttl(given.member_slots_ttl.as_deref(), errors);
    let mut slots = Slots { member_ttl, permanent: BTreeSet::new() };
    // `permanent_slots` and `permanent_replication_slots` are Patroni's older names for `slots`.
    let permanent =
        given.slots.iter().chain(&given.permanent_slots).chain(&given.permanent_replication_slots);
    for (name, given) in permanent {
        let path = format!("bootstrap.dcs.slots.{name}");
        let of = |key: &str| given.get(key).and_then(Value::as_str);
        let is_logical = of("database").is_some() && of("plugin").is_some();
        let is_empty = given.is_null() || given == 0 || given.as_object().is_some_and(Map::is_empty);
        match of("type").unwrap_or(if is_logical { "logical" } else { "physical" }) {
            "logical" => ignored.push(path),
            // This slot applies only to a standby cluster, which Primacy does not run.
            "physical" if of("cluster_type") == Some("standby") => {}
            "physical" if !is_slot_name(name) => {
                errors.push(format!("{path}: a slot name must be 1 to 63 characters of a-z, 0-9 and _"));
            }
            "physical" if is_empty || given.is_object() => drop(slots.permanent.insert(name.clone())),
            _ => errors.push(format!("{path}: expected no value, type: physical or type: logical")),
        }
    }
    slots
}

fn is_slot_name(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
}

fn member_ttl(given: Option<&str>, errors: &mut Errors) -> Span {
    let text = given.unwrap_or("30min");
    let ttl = parse_duration(text).unwrap_or_else(|| {
        errors.push(format!("bootstrap.dcs.member_slots_ttl: expected {DURATION_SYNTAX}, found {text:?}"));
        Duration::ZERO
    });
    Span::secs(ttl.as_secs())
}

#[cfg(test)]
mod tests {
    use super::{Dcs, Errors, config};
    use serde_json::{Value, json};

    #[test]
    fn reads_all_permanent_slot_forms() {
        let dcs = |slots: Value| Dcs { slots: slots.as_object().cloned().unwrap(), ..Dcs::default() };
        let given = json!({
            "a": null, "b": 0, "c": {}, "d": {"type": "physical"}, "e": {"type": "physical", "cluster_type": "primary"},
            "f": {"type": "physical", "cluster_type": "standby"}, "g": {"database": "x", "plugin": "pgoutput"}
        });
        let (mut ignored, mut errors) = (vec![], Errors::default());
        let slots = config(&dcs(given), &mut ignored, &mut errors);
        assert!(slots.permanent.iter().eq(["a", "b", "c", "d", "e"]));
        assert_eq!((ignored, errors.0), (vec!["bootstrap.dcs.slots.g".to_owned()], vec![]));
        let odd = json!({"A": null, "b": "x", "c": {"type": "y"}, "d": 5});
        let mut errors = Errors::default();
        assert!(config(&dcs(odd), &mut vec![], &mut errors).permanent.is_empty());
        assert_eq!(errors.0.len(), 4, "{:?}", errors.0);
    }
}
