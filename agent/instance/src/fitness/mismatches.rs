//! The differences between this host's software and what the databases use.

use primacy_core::Fitness;
use primacy_postgres::{Examination, Findings, Stage};
use std::collections::{BTreeMap, BTreeSet};

/// The most mismatches that a member key lists.
const PUBLISHED_MAX: usize = 100;

/// The last findings of each database.
#[derive(Clone, Debug, Default)]
pub(super) struct Mismatches(BTreeMap<String, Findings>);

impl Mismatches {
    /// A database that could not be examined keeps its earlier findings.
    pub(super) fn update(&mut self, examination: Examination) {
        let mut before = std::mem::take(&mut self.0);
        for (database, findings) in examination {
            if let Some(findings) = findings.or_else(|| before.remove(&database)) {
                self.0.insert(database, findings);
            }
        }
    }

    /// The OIDs of the changed collations, for each database that has any.
    pub(super) fn changed(&self) -> BTreeMap<String, Vec<u32>> {
        let affected = self.0.iter().filter(|(_, findings)| !findings.changed.is_empty());
        affected
            .map(|(name, findings)| (name.clone(), findings.changed.iter().map(|it| it.id).collect()))
            .collect()
    }

    /// The databases that have the function with which standbys verify indexes, or those that lack it.
    pub(super) fn databases_with_standby_check(&self, has_check: bool) -> Vec<&str> {
        let matching = self.0.iter().filter(|(_, findings)| findings.has_standby_check == Some(has_check));
        matching.map(|(name, _)| name.as_str()).collect()
    }

    /// Whether indexes are known to be unsafe, whoever has served them.
    pub(super) fn is_rebuilding(&self) -> bool {
        self.0.values().flat_map(|findings| &findings.changed).any(|it| it.is_at(Stage::Rebuilding))
    }

    fn missing(&self) -> impl Iterator<Item = String> {
        self.0.values().flat_map(|findings| findings.missing.clone())
    }

    fn collations(&self) -> impl Iterator<Item = String> {
        let changed = self.0.values().flat_map(|findings| &findings.changed);
        changed.map(|it| format!("the collation {} has version {}", it.name, it.actual))
    }

    fn libraries(&self) -> Option<&String> {
        self.0.values().filter_map(|findings| findings.libraries.as_ref()).min()
    }

    /// What other members compare their own mismatches with.
    pub(super) fn texts(&self) -> BTreeSet<String> {
        let all: BTreeSet<String> =
            self.collations().chain(self.missing()).chain(self.libraries().cloned()).collect();
        all.into_iter().take(PUBLISHED_MAX).collect()
    }

    /// Whether the indexes were not in use with this host's collations.
    pub(super) fn has_other_collations(&self, accepted: &BTreeSet<String>) -> bool {
        // A leader with the same libraries has the same mismatches, even if it has not noticed the newest.
        let is_like_leader = self.libraries().is_some_and(|text| accepted.contains(text));
        self.is_rebuilding() || !is_like_leader && self.collations().any(|text| !accepted.contains(&text))
    }

    /// A mismatch that a leader has served with, such as the library of an unused function, makes no member worse than that leader.
    pub(super) fn fitness(&self, accepted: &BTreeSet<String>, has_corrupt_pages: bool) -> Fitness {
        if accepted.len() < PUBLISHED_MAX && self.missing().any(|text| !accepted.contains(&text)) {
            Fitness::MissingSoftware
        } else if has_corrupt_pages {
            Fitness::CorruptPages
        } else if self.has_other_collations(accepted) {
            Fitness::OtherCollations
        } else {
            Fitness::Fit
        }
    }

    /// The part of [`Mismatches::texts`] that no repair removes.
    pub(super) fn missing_software(&self) -> BTreeSet<String> {
        self.missing().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn found(missing: &[&str], recorded: Option<&str>) -> Examination {
        let changed =
            recorded.map(|recorded| json!({"id": 1, "name": "de", "actual": "2", "recorded": recorded}));
        let findings =
            json!({"missing": missing, "changed": Vec::from_iter(changed), "notes": [], "versions": {}});
        Examination::from([("app".to_owned(), serde_json::from_value(findings).ok())])
    }

    fn mismatches(examination: Examination) -> Mismatches {
        let mut mismatches = Mismatches::default();
        mismatches.update(examination);
        mismatches
    }

    #[test]
    fn only_what_the_leader_has_served_with_is_excused() {
        let own = mismatches(found(&["a library"], Some("1")));
        assert_eq!(own.fitness(&BTreeSet::new(), false), Fitness::MissingSoftware);
        assert_eq!(own.fitness(&own.missing_software(), false), Fitness::OtherCollations);
        assert_eq!(own.fitness(&own.texts(), false), Fitness::Fit);
        assert_eq!(own.fitness(&own.texts(), true), Fitness::CorruptPages);
    }

    #[test]
    fn a_new_mismatch_is_excused_by_the_leaders_libraries() {
        let with_libraries = |recorded, libraries: &str| {
            let mut examination = found(&[], recorded);
            examination.values_mut().flatten().for_each(|it| it.libraries = Some(libraries.to_owned()));
            mismatches(examination)
        };
        let accepted = with_libraries(None, "new").texts();
        assert_eq!(with_libraries(Some("1"), "new").fitness(&accepted, false), Fitness::Fit);
        assert_eq!(with_libraries(Some("1"), "newer").fitness(&accepted, false), Fitness::OtherCollations);
    }

    #[test]
    fn indexes_that_are_being_rebuilt_are_never_excused() {
        let own = mismatches(found(&[], Some("primacy: rebuilding")));
        assert_eq!(own.fitness(&own.texts(), false), Fitness::OtherCollations);
    }

    #[test]
    fn a_failed_examination_keeps_the_findings_and_a_dropped_database_does_not() {
        let mut own = mismatches(found(&[], Some("1")));
        own.update(Examination::from([("app".to_owned(), None)]));
        assert_eq!(own.changed(), BTreeMap::from([("app".to_owned(), vec![1])]));
        own.update(Examination::new());
        assert!(own.changed().is_empty());
    }
}
