//! Decides when the primary lists its buffers, and how much a member loads. Nothing here does I/O or reads a clock.

use primacy_os::memory::Room;
use primacy_postgres::{BufferUse, Instant};
use std::time::Duration;

/// The pause between the routine rounds of a standby.
pub(super) const INTERVAL: Duration = Duration::from_secs(30);

/// The longest delay of a switchover. With the 20 s for its outcome, it stays below [`primacy_member::http::RESPONSE_TIMEOUT`].
pub const SWITCHOVER_WAIT: Duration = Duration::from_secs(4);

/// The part of that delay in which a standby finds out whether it serves reads.
pub(super) const READERS_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest time for which the primary lists its buffers, and so holds back `VACUUM`.
pub(super) const SURVEY_TIMEOUT: Duration = Duration::from_secs(60);

/// The page accesses per second above which privileged sessions are taken for an application rather than for monitoring.
const READER_ACCESSES: u64 = 1000;

/// How long a standby still counts as serving reads after the last sign of them.
const READER_MEMORY: Duration = Duration::from_secs(3600);

/// The reason for a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Occasion {
    Routine,
    Switchover {
        is_chosen: bool,
    },
    /// This member has begun to serve as the primary.
    Promoted,
}

impl Occasion {
    /// How long the round may take. The one for a switchover ends before the outage, in which the storage has to flush WAL.
    pub(super) fn time_limit(self) -> Duration {
        match self {
            Occasion::Routine => Duration::from_secs(300),
            Occasion::Switchover { .. } => SWITCHOVER_WAIT - Duration::from_millis(200),
            Occasion::Promoted => Duration::from_secs(60),
        }
    }
}

/// The limits of one round, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Budget {
    /// How much of the list to have in the cache. More would evict its beginning.
    pub cached: u64,
    /// How much to add to the cache.
    pub read: u64,
}

/// The cache of a standby's readers is displaced only once it is certain to take over.
pub(super) fn budget(occasion: Occasion, serves_reads: bool, room: Room) -> Budget {
    let cached = room.available / 4 * 3;
    let takes_over = matches!(occasion, Occasion::Promoted | Occasion::Switchover { is_chosen: true });
    // The kernel begins to evict before the last page is taken.
    let unused = room.free.saturating_sub(room.total / 20);
    Budget { cached, read: if serves_reads && !takes_over { unused } else { cached } }
}

/// Finds out whether a standby serves reads.
#[derive(Default)]
pub(super) struct Readers {
    sample: Option<(Instant, BufferUse)>,
    last_seen: Option<Instant>,
}

impl Readers {
    /// Whether there are readers. They are presumed until there are two samples of the same server.
    pub(super) fn observe(&mut self, now: Instant, usage: BufferUse) -> bool {
        let rate = self.sample.take().filter(|(_, old)| old.started == usage.started).map(|(at, old)| {
            usage.accesses.saturating_sub(old.accesses) / (now - at).max(INTERVAL).as_secs()
        });
        if usage.has_clients || rate > Some(READER_ACCESSES) {
            self.last_seen = Some(now);
        }
        self.sample = Some((now, usage));
        rate.is_none() || self.last_seen.is_some_and(|seen| now - seen < READER_MEMORY)
    }
}

/// Whether a survey that `took` this long may be repeated at this `age`. Routine ones occupy a session for 0.5 % of the time.
pub(super) fn may_repeat(age: Duration, took: Duration, for_switchover: bool) -> bool {
    if for_switchover {
        took < SWITCHOVER_WAIT && age >= Duration::from_secs(1)
    } else {
        age >= (took * 200).max(INTERVAL)
    }
}

/// Whether the buffers are still filling, as after a start or a promotion, so that a list of `listed` pages lacks a third of them.
/// It is then renewed ten times as often.
pub(super) fn is_filling(listed: u64, old: &BufferUse, new: &BufferUse) -> bool {
    let added = old.allocations.abs_diff(new.allocations).min(new.buffers.saturating_sub(listed));
    added > listed / 2
}

/// Whether enough buffers have other pages to justify a new survey, and the WAL that it writes.
pub(super) fn has_changed(old: &BufferUse, new: &BufferUse) -> bool {
    old.allocations.abs_diff(new.allocations) >= (new.buffers / 500).max(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_keep_their_cache_until_the_standby_takes_over() {
        let room = Room { total: 1000, available: 800, free: 60 };
        for (occasion, serves_reads, read) in [
            (Occasion::Routine, false, 600),
            (Occasion::Routine, true, 10),
            (Occasion::Switchover { is_chosen: false }, true, 10),
            (Occasion::Switchover { is_chosen: true }, true, 600),
            (Occasion::Promoted, true, 600),
        ] {
            assert_eq!(budget(occasion, serves_reads, room), Budget { cached: 600, read }, "{occasion:?}");
        }
    }

    #[test]
    fn monitoring_is_no_reader_and_readers_are_remembered() {
        let mut readers = Readers::default();
        let start = Instant::now();
        for (second, accesses, has_clients, expected) in [
            (0, 900_000, false, true),
            (30, 905_000, false, false),
            (60, 990_000, false, true),
            (3000, 990_000, false, true),
            (3700, 0, false, false),
            (3730, 0, true, true),
        ] {
            let usage = BufferUse { accesses, has_clients, ..BufferUse::default() };
            assert_eq!(readers.observe(start + Duration::from_secs(second), usage), expected, "{second}");
        }
    }

    #[test]
    fn full_buffers_are_not_filling_however_often_they_are_replaced() {
        for (listed, allocations, expected) in [(100, 800, true), (100, 20, false), (990, 90_000, false)] {
            let new = BufferUse { buffers: 1000, allocations, ..BufferUse::default() };
            assert_eq!(is_filling(listed, &BufferUse::default(), &new), expected, "{listed}");
        }
    }

    #[test]
    fn slow_surveys_are_rare_and_no_switchover_waits_for_one() {
        for (age, took, expected) in [
            (0, 0, [false, false]),
            (5, 0, [false, true]),
            (30, 0, [true, true]),
            (900, 5, [false, false]),
            (1000, 5, [true, false]),
        ] {
            let [age, took] = [age, took].map(Duration::from_secs);
            assert_eq!([false, true].map(|urgent| may_repeat(age, took, urgent)), expected);
        }
    }
}
