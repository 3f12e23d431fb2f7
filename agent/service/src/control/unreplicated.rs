//! Finds what a switchover would lose, from the members' `GET /patroni` documents.

use serde_json::Value;

/// Whether the primary has not examined its slots and databases yet, so that the lists below are empty or incomplete.
pub fn is_unknown(primary: &Value) -> bool {
    primary["primacy"]["losses_unknown"] == true
}

/// The primary's slots that are not copied to the standbys.
pub fn uncopied_slots(primary: &Value) -> Vec<&str> {
    primary["unreplicated_slots"].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

/// The primary's permanent logical slots of which `standby` does not report a ready copy.
pub fn unready_copies<'a>(primary: &'a Value, standby: &Value) -> Vec<&'a str> {
    let slots = primary["logical_slots"].as_object().into_iter().flatten();
    let unready =
        slots.filter(|(name, state)| *state == "ready" && standby["logical_slots"][name] != "ready");
    unready.map(|(name, _)| name.as_str()).collect()
}

/// The databases that have unlogged tables.
pub fn with_unlogged_tables(primary: &Value) -> Vec<&str> {
    primary["unlogged_tables"].as_object().into_iter().flatten().map(|(name, _)| name.as_str()).collect()
}

/// One sentence for each kind of loss in a switchover to any of `candidates`.
pub fn warnings(primary: &Value, candidates: &[(&str, &Value)]) -> Vec<String> {
    let mut lists =
        vec![("the switchover loses these replication slots".to_owned(), uncopied_slots(primary))];
    lists.extend(candidates.iter().map(|(name, standby)| {
        (format!("{name} has no ready copy of these logical slots"), unready_copies(primary, standby))
    }));
    let databases = with_unlogged_tables(primary);
    lists.push(("the switchover empties the unlogged tables of these databases".to_owned(), databases));
    let lists = lists.into_iter().filter(|(_, names)| !names.is_empty());
    let unknown = "the primary has not checked yet which slots and unlogged tables a switchover loses";
    let known = lists.map(|(what, names)| format!("{what}: {}", names.join(", ")));
    known.chain(is_unknown(primary).then(|| unknown.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_unchecked_primary_may_lose_anything() {
        let primary = |unknown: bool| json!({"primacy": {"losses_unknown": unknown}});
        assert_eq!([true, false].map(|unknown| warnings(&primary(unknown), &[]).len()), [1, 0]);
    }

    #[test]
    fn silent_standby_has_no_copy() {
        let primary = json!({"logical_slots": {"cdc": "ready", "gone": "lost"}});
        let with = |state| json!({"logical_slots": {"cdc": state}});
        assert!(warnings(&primary, &[("b", &with("ready"))]).is_empty());
        for standby in [with("awaits_restart"), with("unverified"), Value::Null] {
            let expected = ["b has no ready copy of these logical slots: cdc"];
            assert_eq!(warnings(&primary, &[("b", &standby)]), expected);
        }
    }
}
