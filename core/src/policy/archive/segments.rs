//! Sets of WAL segment numbers.

use alloc::vec::Vec;
use core::ops::Range;

/// A set of segment numbers, stored as sorted half-open ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct Segments(Vec<(u64, u64)>);

impl Segments {
    /// Adds a range of segments.
    pub fn insert(&mut self, Range { mut start, mut end }: Range<u64>) {
        if start >= end {
            return;
        }
        self.0.retain(|&(from, to)| {
            let disjoint = to < start || end < from;
            if !disjoint {
                start = start.min(from);
                end = end.max(to);
            }
            disjoint
        });
        self.0.insert(self.0.partition_point(|(from, _)| *from < start), (start, end));
    }

    /// Whether the set contains this segment.
    pub fn contains(&self, segment: u64) -> bool {
        self.ranges().any(|range| range.contains(&segment))
    }

    /// Whether the set has no segment.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The highest segment.
    pub fn last(&self) -> Option<u64> {
        self.0.last()?.1.checked_sub(1)
    }

    /// The ranges, in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        self.0.iter().map(|(from, to)| *from..*to)
    }
}

impl FromIterator<u64> for Segments {
    fn from_iter<I: IntoIterator<Item = u64>>(numbers: I) -> Segments {
        let mut segments = Segments::default();
        for number in numbers {
            segments.insert(number..number + 1);
        }
        segments
    }
}
