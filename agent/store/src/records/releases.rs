//! The oldest release with which this one works in a cluster.

use super::directory::{Contents, Member};
use super::member_key::field;
use primacy_core::Name;
use primacy_core::store::View;

const OLDEST: &str = "0.4.0";

/// Adds the flags by which release 0.4.0 recognizes the features of an agent.
pub fn with_features(mut key: Member) -> Member {
    key.set_flag(field::PROCEDURES, true);
    key.set_flag(field::VERIFIES_UPGRADES, true);
    key.set_flag(field::WATCHES_STREAMS, true);
    key
}

/// Checks that no running agent is older than 0.4.0.
///
/// # Errors
/// Those members, and the remedy.
pub fn require_supported(contents: &Contents, view: &View) -> Result<(), String> {
    let mut older = Vec::new();
    for (name, key) in &contents.members {
        // Patroni writes member keys too, but no member records.
        let runs_primacy = view.members.contains_key(&Name::from(name.as_str()));
        if runs_primacy && !key.is_set(field::VERIFIES_UPGRADES) {
            older.push(name.as_str());
        }
    }
    if older.is_empty() {
        return Ok(());
    }
    Err(format!(
        "the agent of {} is older than release {OLDEST}; upgrade all members to {OLDEST} first, or stop all agents before you \
         start this release. An agent counts until `ttl` has passed since it stopped",
        older.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::Revision;
    use primacy_core::store::{Member as MemberRecord, Record};

    #[test]
    fn only_an_agent_without_the_flags_is_refused() {
        let mut contents = Contents::default();
        contents.members.insert("new".to_owned(), with_features(Member::default()));
        contents.members.insert("patroni".to_owned(), Member::default());
        let record = |name: &str| {
            let json = serde_json::json!({"name": name, "copy": 1, "priority": 1});
            Record::Member(serde_json::from_value::<MemberRecord>(json).expect("a record"))
        };
        let mut view = View::default();
        view.put(record("new"), Revision(1));
        view.put(record("old"), Revision(2));
        assert_eq!(require_supported(&contents, &view), Ok(()));
        contents.members.insert("old".to_owned(), Member::default());
        let error = require_supported(&contents, &view).expect_err("an older agent");
        assert!(error.starts_with("the agent of old is older than release 0.4.0; upgrade"), "{error}");
    }
}
