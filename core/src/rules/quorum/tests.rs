//! Explores every interleaving of setting changes, commits, replication and store writes, and checks that no
//! acknowledged commit can be lost.

use super::*;
use alloc::collections::BTreeSet;
use alloc::string::ToString;
use alloc::vec::Vec;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn name(at: usize) -> Name {
    NAMES[at].into()
}

/// The members of a set that is encoded with one bit per member.
fn members(set: usize) -> impl Iterator<Item = usize> {
    (0..NAMES.len()).filter(move |at| set >> at & 1 == 1)
}

fn acks(set: usize, needed: usize) -> SyncStandbys {
    SyncStandbys { members: members(set).map(name).collect(), needed }
}

fn quorum(set: usize, acks: usize) -> Quorum {
    Quorum { members: members(set).map(|at| (name(at), DataDirId(1))).collect(), acks }
}

/// Every quorum over `names` members, from asynchronous ones to those that need all members.
fn rules(names: usize) -> impl Iterator<Item = (usize, usize)> + Clone {
    (0..1_usize << names).flat_map(|set| (0..=set.count_ones() as usize).map(move |acks| (set, acks)))
}

/// The state of a leader, its standbys and the store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    /// The number of commits written. The next two fields count the commits that were acknowledged, and those
    /// that must survive the loss of the leader.
    written: u8,
    acknowledged: u8,
    promised: u8,
    /// For each member: the commits it has, its data directory, and the data directory that the leader
    /// believes it has.
    has: [u8; 3],
    copy: [u8; 3],
    known: [u8; 3],
    acks: SyncStandbys,
    /// The number of commits when the setting took effect or a member was last seen re-cloned.
    since: u8,
    /// The setting being applied. Until it is, sessions may use either setting.
    changing: Option<SyncStandbys>,
    quorum: Quorum,
    /// A store write with an unknown outcome.
    writing: Option<Quorum>,
}

impl State {
    fn begin() -> State {
        State {
            written: 0,
            acknowledged: 0,
            promised: 0,
            has: [0; 3],
            copy: [1; 3],
            known: [1; 3],
            acks: SyncStandbys::default(),
            since: 0,
            changing: None,
            quorum: Quorum::default(),
            writing: None,
        }
    }

    /// The number of commits that this setting allows to be acknowledged.
    fn durable(&self, acks: &SyncStandbys) -> u8 {
        let Some(last) = acks.needed.checked_sub(1) else { return self.written };
        let counted = (0..3).filter(|at| acks.members.contains(&name(*at)));
        let mut has: Vec<u8> = counted.map(|at| self.has[at]).collect();
        has.sort_unstable_by(|one, other| other.cmp(one));
        has.get(last).copied().unwrap_or(0)
    }

    fn acknowledge(&mut self, acks: &SyncStandbys) {
        self.acknowledged = self.acknowledged.max(self.durable(acks));
        if acks.needed > 0 && (self.quorum.acks > 0 || self.quorum.members.is_empty()) {
            self.promised = self.acknowledged;
        } else if acks.needed > 0 {
            self.promised = self.promised.max(self.durable(acks));
        }
    }

    fn apply(&mut self, quorum: &Quorum) {
        self.quorum = quorum.clone();
        if quorum.acks > 0 {
            self.promised = self.acknowledged;
        }
    }

    /// Whether an election held now could choose a member that lacks an acknowledged commit.
    fn loses(&self) -> bool {
        let listed =
            |at: &usize| self.quorum.members.get(&name(*at)) == Some(&DataDirId(self.copy[*at].into()));
        let able = (0..3).filter(listed).fold(0, |set, at| set | 1 << at);
        let elects = |set: &usize| set & able == *set && members(*set).count() == self.quorum.seals_needed();
        (1..8_usize).filter(elects).any(|set| members(set).all(|at| self.has[at] < self.promised))
    }

    /// The leader's next step.
    fn step(&self, set: usize, acks: usize) -> Option<Step> {
        let members = members(set).map(|at| (name(at), DataDirId(self.known[at].into()))).collect();
        let has_all = |wanted: &Name| (0..3).any(|at| name(at) == *wanted && self.has[at] >= self.since);
        next(&self.acks, &self.quorum, &Quorum { members, acks }, &has_all)
    }

    /// All successor states, within these bounds on members and commits.
    fn after(&self, names: usize, commits: u8) -> Vec<State> {
        let mut after = Vec::new();
        let mut happens = |change: &dyn Fn(&mut State)| {
            let mut state = self.clone();
            change(&mut state);
            after.push(state);
        };
        if self.written < commits {
            happens(&|s| s.written += 1);
        }
        for at in 0..names {
            if self.has[at] < self.written {
                happens(&|s| s.has[at] += 1);
            }
            if self.known[at] != self.copy[at] {
                happens(&|s| (s.known[at], s.since) = (s.copy[at], s.written));
            }
        }
        if self.copy[0] == 1 {
            happens(&|s| (s.copy[0], s.has[0]) = (2, 0));
        }
        happens(&|s| s.acknowledge(&self.acks));
        if let Some(acks) = &self.changing {
            happens(&|s| s.acknowledge(acks));
            // A walsender applies its own setting but also counts standbys listed by the other setting.
            for mine in [&self.acks, acks].into_iter().filter(|mine| !mine.members.is_empty()) {
                let members = self.acks.members.union(&acks.members).cloned().collect();
                happens(&|s| {
                    s.acknowledge(&SyncStandbys { members: BTreeSet::clone(&members), needed: mine.needed })
                });
            }
            happens(&|s| (s.acks, s.since, s.changing) = (acks.clone(), s.written, None));
        }
        if let Some(quorum) = &self.writing {
            happens(&|s| s.apply(quorum));
            happens(&|s| s.writing = None);
        }
        if self.changing.is_none() && self.writing.is_none() {
            for step in rules(names).filter_map(|(set, acks)| self.step(set, acks)) {
                happens(&|s| match &step {
                    Step::Server(acks) => s.changing = Some(acks.clone()),
                    Step::Store(quorum) => s.writing = Some(quorum.clone()),
                });
            }
        }
        after
    }
}

/// Visits all reachable states, allowing the wanted quorum to change at any time, and returns their number.
fn explore(names: usize, commits: u8) -> usize {
    let mut seen = BTreeSet::from([State::begin()]);
    let mut layer = Vec::from([State::begin()]);
    while !layer.is_empty() {
        let after = layer.iter().flat_map(|state| state.after(names, commits));
        layer = after.filter(|state| seen.insert(state.clone())).collect();
        let lost = layer.iter().find(|state| state.loses());
        assert_eq!(lost, None, "an acknowledged commit is lost if the leader dies");
    }
    seen.len()
}

#[test]
fn nothing_acknowledged_is_lost_whenever_the_leader_dies() {
    assert_eq!(explore(2, 2), 42_645);
}

#[test]
#[ignore = "takes minutes"]
fn nothing_acknowledged_is_lost_with_three_members() {
    assert_eq!(explore(3, 2), 776_021);
}

#[test]
fn settings_are_safe_exactly_if_all_sets_intersect() {
    for ((asked, needed), (listed, held)) in
        rules(3).flat_map(|acks| rules(3).map(move |quorum| (acks, quorum)))
    {
        let acks = acks(asked, needed);
        let quorum = quorum(listed, held);
        let of = |set: usize, size: usize| {
            (0..8_usize).filter(move |part| part & set == *part && members(*part).count() == size)
        };
        let meet =
            of(asked, needed).all(|ack| of(listed, quorum.seals_needed()).all(|elect| ack & elect != 0));
        assert_eq!(is_safe(&acks, &quorum), held == 0 || meet, "{acks:?} {quorum:?}");
    }
}

#[test]
fn reaches_the_wanted_quorum_from_any_state() {
    let mut longest = 0;
    for (from, listed, wanted) in
        rules(3).flat_map(|a| rules(3).flat_map(move |b| rules(3).map(move |c| (a, b, c))))
    {
        let mut acks = acks(from.0, from.1);
        let mut rule = quorum(listed.0, listed.1);
        let wanted = quorum(wanted.0, wanted.1);
        let mut steps = 0;
        while let Some(step) = next(&acks, &rule, &wanted, &|_| true) {
            match step {
                Step::Server(step) => acks = step,
                Step::Store(step) => rule = step,
            }
            steps += 1;
            assert!(steps < 9, "{acks:?} {rule:?} never become {wanted:?}");
        }
        assert_eq!((acks, &rule), (wanted.sync_standbys(), &wanted));
        longest = longest.max(steps);
    }
    assert_eq!(longest, 3);
}

#[test]
fn displays_the_standbys() {
    assert_eq!(
        (acks(0b11, 1).to_string(), SyncStandbys::default().to_string()),
        ("1 of (a, b)".into(), "none".into())
    );
}

#[test]
fn an_asynchronous_quorum_is_emptied_before_waiting_commits_are_released() {
    let step = next(&acks(0b11, 2), &quorum(0b11, 0), &quorum(0b11, 0), &|_| false);
    assert_eq!(step, Some(Step::Store(Quorum::default())));
}
