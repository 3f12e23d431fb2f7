//! Which members have damaged data, and when one may give it up.
//!
//! etcd's own check raises an alarm that stops all writes. The agents compare the members instead, and replace only the damaged one.

use super::view::{MemberId, View};
use alloc::vec::Vec;

/// The result of a comparison of the members' keys at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// The members that have answered agree.
    Equal,
    /// These members differ from a majority of the voters, which is a quorum without them.
    Damaged(Vec<MemberId>),
    /// The members differ, and too few agree to tell which are right.
    Disputed,
}

/// Compares the `answers` of voters and learners. `voters` includes those that gave none.
pub fn compare<T: PartialEq>(voters: &[MemberId], answers: &[(MemberId, T)]) -> Comparison {
    if answers.windows(2).all(|pair| pair[0].1 == pair[1].1) {
        return Comparison::Equal;
    }
    let votes =
        |keys: &T| voters.iter().filter(|id| answers.iter().any(|it| it.0 == **id && it.1 == *keys)).count();
    // A single voter is as likely to be damaged as its learner.
    let needed = (voters.len() / 2 + 1).max(2);
    match answers.iter().find(|(_, keys)| votes(keys) >= needed) {
        Some((_, right)) => {
            Comparison::Damaged(answers.iter().filter(|it| it.1 != *right).map(|it| it.0).collect())
        }
        None => Comparison::Disputed,
    }
}

/// Finds out whether the local etcd keeps exiting because of its data. That is so if it runs on an empty directory, and exits on
/// its data both before and after that trial. Reset it when etcd has run for a while or was ended by a signal.
#[derive(Clone, Copy, Debug, Default)]
pub struct Exits {
    count: u32,
    /// The value of `count` at the successful trial.
    trial: Option<u32>,
}

impl Exits {
    /// Records that etcd has exited by itself.
    pub fn record(&mut self) {
        self.count = self.count.saturating_add(1);
    }

    /// Records that etcd has run on an empty directory.
    pub fn record_trial(&mut self) {
        self.trial = Some(self.count);
    }

    /// Whether the agent of member `me` should try etcd on an empty directory.
    pub fn wants_trial(&self, view: &View, me: MemberId) -> bool {
        self.count >= 3 && view.has_quorum_without(me)
    }

    /// Whether member `me` should set its data aside and join again.
    pub fn should_replace(&self, view: &View, me: MemberId) -> bool {
        self.trial.is_some_and(|at| at + 1 == self.count) && view.has_quorum_without(me)
    }
}

#[cfg(test)]
mod tests {
    use super::super::view::sketch;
    use super::*;

    #[test]
    fn only_a_majority_of_several_voters_decides() {
        let judge =
            |voters: &[MemberId], keys: &str| compare(voters, &Vec::from_iter((1..).zip(keys.chars())));
        assert_eq!(judge(&[1, 2, 3], "aa"), Comparison::Equal);
        assert_eq!(judge(&[1, 2, 3], "baac"), Comparison::Damaged([1, 4].into()));
        for (voters, keys) in [(&[1][..], "ab"), (&[1, 2], "abb"), (&[1, 2, 3], "ab"), (&[1, 2, 3, 4], "aab")]
        {
            assert_eq!(judge(voters, keys), Comparison::Disputed, "{keys}");
        }
    }

    #[test]
    fn data_is_replaced_only_after_a_trial_and_beside_a_quorum() {
        let mut exits = Exits::default();
        let view = sketch("VVv");
        for _ in 0..9 {
            exits.record();
        }
        assert!(exits.wants_trial(&view, 3) && !exits.should_replace(&view, 3));
        exits.record_trial();
        assert!(!exits.should_replace(&view, 3), "the host may just have been repaired");
        exits.record();
        assert!(exits.should_replace(&view, 3) && !exits.should_replace(&sketch("Vvv"), 3));
    }
}
