//! The types and quantifiers of the model, as the simulator executes them. The prover defines the same operations for the solver.

use crate::world::layout::HOSTS_MAX;

/// The number of members in an execution. The proof has no such limit.
pub(crate) const MEMBERS: usize = HOSTS_MAX as usize;

pub(crate) type Member = usize;
pub(crate) type Count = u64;
pub(crate) type Epoch = u32;
pub(crate) type Time = u64;

pub(crate) fn all(holds: impl Fn(Member) -> bool) -> bool {
    (0..MEMBERS).all(holds)
}

pub(crate) fn any_set(holds: impl Fn(Members) -> bool) -> bool {
    (0..1 << MEMBERS).map(Members).any(holds)
}

/// A set of members, one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members(pub u64);

impl Members {
    pub(crate) fn matching(holds: impl Fn(Member) -> bool) -> Members {
        (0..MEMBERS).filter(|member| holds(*member)).collect()
    }

    pub(crate) fn only(member: Member) -> Members {
        Members(1 << member)
    }

    pub(crate) fn has(self, member: Member) -> bool {
        self.0 >> member & 1 == 1
    }

    pub(crate) fn without(self, member: Member) -> Members {
        Members(self.0 & !(1 << member))
    }

    pub(crate) fn size(self) -> Count {
        self.0.count_ones().into()
    }

    /// The size of the intersection.
    pub(crate) fn common(self, other: Members) -> Count {
        Members(self.0 & other.0).size()
    }
}

impl FromIterator<Member> for Members {
    fn from_iter<I: IntoIterator<Item = Member>>(members: I) -> Members {
        Members(members.into_iter().fold(0, |bits, member| bits | 1 << member))
    }
}

/// The epoch of a timeline, and a number that tells timelines of one epoch apart.
pub(crate) type TimelineId = (Epoch, u8);

/// A set of WAL records: the last LSN of each timeline that has any, sorted by timeline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wal(Vec<(TimelineId, u64)>);

impl Wal {
    pub(crate) fn empty() -> Wal {
        Wal::default()
    }

    pub(crate) fn includes(&self, other: &Wal) -> bool {
        self.includes_through(other, Epoch::MAX)
    }

    /// Whether this has the records of `other` that were written in `epoch` or before.
    pub(crate) fn includes_through(&self, other: &Wal, epoch: Epoch) -> bool {
        let mut own = self.0.iter();
        let mut wanted = other.0.iter().take_while(|(timeline, _)| timeline.0 <= epoch);
        wanted.all(|(timeline, end)| own.any(|(found, reached)| found == timeline && reached >= end))
    }

    /// Whether no record was written after `epoch`.
    pub(crate) fn ends_by(&self, epoch: Epoch) -> bool {
        self.0.last().is_none_or(|(timeline, _)| timeline.0 <= epoch)
    }

    /// The union.
    pub(crate) fn merge(&self, other: &Wal) -> Wal {
        if other.includes(self) { other.clone() } else { self.0.iter().chain(&other.0).copied().collect() }
    }
}

impl FromIterator<(TimelineId, u64)> for Wal {
    fn from_iter<I: IntoIterator<Item = (TimelineId, u64)>>(ends: I) -> Wal {
        let mut ends = Vec::from_iter(ends);
        ends.sort_unstable_by_key(|(timeline, end)| (*timeline, std::cmp::Reverse(*end)));
        ends.dedup_by_key(|(timeline, _)| *timeline);
        Wal(ends)
    }
}
