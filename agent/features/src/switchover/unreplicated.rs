//! Describes what a switchover would lose, from the members' `GET /patroni` documents.

use primacy_member::status::MemberStatus;

/// One sentence for each kind of loss in a switchover to any of `candidates`.
pub fn describe(primary: &MemberStatus, candidates: &[(&str, &MemberStatus)]) -> Vec<String> {
    let slots = primary.unreplicated_slots.iter().map(String::as_str).collect();
    let mut lists: Vec<(_, Vec<_>)> =
        vec![("the switchover loses these replication slots".to_owned(), slots)];
    lists.extend(candidates.iter().map(|(name, standby)| {
        (format!("{name} has no ready copy of these logical slots"), primary.unready_copies(Some(standby)))
    }));
    let databases = primary.unlogged_tables.keys().map(String::as_str).collect();
    lists.push(("the switchover empties the unlogged tables of these databases".to_owned(), databases));
    let lists = lists.into_iter().filter(|(_, names)| !names.is_empty());
    let unknown = "the primary has not checked yet which slots and unlogged tables a switchover loses";
    let known = lists.map(|(what, names)| format!("{what}: {}", names.join(", ")));
    known.chain(primary.losses().is_none().then(|| unknown.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn status(slots: Value, losses_unknown: Option<bool>) -> MemberStatus {
        let document = json!({"logical_slots": slots, "primacy": {"losses_unknown": losses_unknown}});
        serde_json::from_value(document).expect("a status")
    }

    #[test]
    fn an_unchecked_primary_may_lose_anything() {
        let count = |unknown| describe(&status(json!({}), unknown), &[]).len();
        assert_eq!([None, Some(true), Some(false)].map(count), [1, 1, 0]);
    }

    #[test]
    fn only_a_ready_copy_counts() {
        let primary = status(json!({"cdc": "ready", "gone": "lost"}), Some(false));
        let with = |state| status(json!({"cdc": state}), None);
        assert!(describe(&primary, &[("b", &with("ready"))]).is_empty());
        for standby in [with("awaits_restart"), with("unverified"), MemberStatus::default()] {
            let expected = ["b has no ready copy of these logical slots: cdc"];
            assert_eq!(describe(&primary, &[("b", &standby)]), expected);
        }
    }
}
