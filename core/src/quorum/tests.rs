//! Every way in which the two settings, the WAL of the members and the store can go on, from a leader's first commit on (invariant
//! I5).

use super::*;
use alloc::string::ToString;
use alloc::vec::Vec;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn name(at: usize) -> Name {
    NAMES[at].into()
}

/// The members of a set, one bit each.
fn members(set: usize) -> impl Iterator<Item = usize> {
    (0..NAMES.len()).filter(move |at| set >> at & 1 == 1)
}

fn acks(set: usize, needed: usize) -> SyncStandbys {
    SyncStandbys { members: members(set).map(name).collect(), needed }
}

fn quorum(set: usize, acks: usize) -> Quorum {
    Quorum { members: members(set).map(|at| (name(at), DataDirId(1))).collect(), acks }
}

/// All rules over so many names: from those that promise nothing to those that need everybody.
fn rules(names: usize) -> impl Iterator<Item = (usize, usize)> + Clone {
    (0..1_usize << names).flat_map(|set| (0..=set.count_ones() as usize).map(move |acks| (set, acks)))
}

/// A leader, its members and the store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    /// How many commits there are, how many of them are acknowledged, and how many of those must outlive the leader.
    written: u8,
    acknowledged: u8,
    promised: u8,
    /// How many each member has, which copy of the data it is, and for which one the leader takes it.
    has: [u8; 3],
    copy: [u8; 3],
    known: [u8; 3],
    acks: SyncStandbys,
    /// How many commits there were when that came into force, or when a member was last seen to have another copy.
    since: u8,
    /// The setting is being changed to this: some sessions go by the one, some by the other.
    changing: Option<SyncStandbys>,
    quorum: Quorum,
    /// A write of which the leader doesn't know whether it was or will be applied.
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

    /// How many commits may be acknowledged under this setting.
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

    /// Whether members can be elected, were the leader gone now, none of whom has all that was promised.
    fn loses(&self) -> bool {
        let listed =
            |at: &usize| self.quorum.members.get(&name(*at)) == Some(&DataDirId(self.copy[*at].into()));
        let able = (0..3).filter(listed).fold(0, |set, at| set | 1 << at);
        let elects = |set: &usize| set & able == *set && members(*set).count() == self.quorum.seals_needed();
        (1..8_usize).filter(elects).any(|set| members(set).all(|at| self.has[at] < self.promised))
    }

    /// What the leader would do next.
    fn step(&self, set: usize, acks: usize) -> Option<Step> {
        let members = members(set).map(|at| (name(at), DataDirId(self.known[at].into()))).collect();
        let has_all = |wanted: &Name| (0..3).any(|at| name(at) == *wanted && self.has[at] >= self.since);
        next(&self.acks, &self.quorum, &Quorum { members, acks }, &has_all)
    }

    /// Everything that can happen next, with this many members and commits.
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
            // Who goes by the one counts standbys that count for somebody who goes by the other.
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

/// Goes through all states, whatever rule is wanted at any moment, and counts them.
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
    assert_eq!(explore(2, 2), 44_455);
}

#[test]
#[ignore = "takes minutes"]
fn nor_with_three_members() {
    assert_eq!(explore(3, 2), 802_993);
}

#[test]
fn settings_are_safe_just_if_all_sets_meet() {
    for ((asked, needed), (listed, held)) in
        rules(3).flat_map(|acks| rules(3).map(move |quorum| (acks, quorum)))
    {
        let (acks, quorum) = (acks(asked, needed), quorum(listed, held));
        let of = |set: usize, size: usize| {
            (0..8_usize).filter(move |part| part & set == *part && members(*part).count() == size)
        };
        let meet =
            of(asked, needed).all(|ack| of(listed, quorum.seals_needed()).all(|elect| ack & elect != 0));
        assert_eq!(is_safe(&acks, &quorum), held == 0 || meet, "{acks:?} {quorum:?}");
    }
}

#[test]
fn what_is_wanted_comes_into_force_from_everywhere() {
    let mut longest = 0;
    for (from, listed, wanted) in
        rules(3).flat_map(|a| rules(3).flat_map(move |b| rules(3).map(move |c| (a, b, c))))
    {
        let (mut acks, mut rule) = (acks(from.0, from.1), quorum(listed.0, listed.1));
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
fn people_read_who_is_waited_for() {
    assert_eq!(
        (acks(0b11, 1).to_string(), SyncStandbys::default().to_string()),
        ("1 of a b".into(), "nobody".into())
    );
}
