//! How long a standby has had no WAL from its source.

use primacy_core::instance::Instance;
use primacy_core::{Span, Time};

/// After so long, and again each time, its source is set once more.
const AGAIN: Span = Span::secs(5);

/// A stream that breaks off sooner may have brought nothing: so it is where the source has removed the WAL.
const STREAMS: Span = Span::secs(1);

/// So often it is said.
const SAID: Span = Span::secs(60);

/// A standby that has a source and doesn't stream from it.
#[derive(Debug, Default)]
pub struct ReplicationStall {
    since: Option<Time>,
    /// Since when it streams again.
    streams: Option<Time>,
    tried: Option<Time>,
    said: Option<Time>,
}

impl ReplicationStall {
    /// The instance was looked at.
    pub fn see(&mut self, instance: &Instance, now: Time) {
        match instance {
            Instance::Standby { source: Some(_), streaming: false, .. } => {
                self.since = self.since.or(Some(now));
                self.streams = None;
            }
            Instance::Standby { source: Some(_), .. } if self.since.is_some() => {
                let streams = *self.streams.get_or_insert(now);
                if now.since(streams) >= STREAMS {
                    *self = ReplicationStall::default();
                }
            }
            // It says nothing about the stream.
            Instance::Unknown => {}
            Instance::Standby { .. }
            | Instance::Primary { .. }
            | Instance::Stopped { .. }
            | Instance::Absent
            | Instance::Incomplete
            | Instance::Foreign(_) => *self = ReplicationStall::default(),
        }
    }

    /// Whether it isn't over yet.
    pub fn is_on(&self) -> bool {
        self.since.is_some()
    }

    /// If the source is to be set again now: how long there has been nothing from it.
    pub fn lasts(&mut self, now: Time) -> Option<Span> {
        let since = self.since.filter(|_| self.streams.is_none())?;
        if now.since(self.tried.unwrap_or(since)) < AGAIN {
            return None;
        }
        self.tried = Some(now);
        Some(now.since(since))
    }

    /// Whether it is time to say so.
    pub fn is_to_be_said(&mut self, now: Time) -> bool {
        let due = self.said.is_none_or(|said| now.since(said) >= SAID);
        if due {
            self.said = Some(now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::instance::Data;
    use primacy_core::{Epoch, Position, SystemId};

    fn standby(streaming: bool) -> Instance {
        let data = Data { system: SystemId(1), position: Position::default(), forks: Default::default() };
        Instance::Standby {
            data,
            source: Some(("a".into(), Epoch(1))),
            streaming,
            ready: true,
            starved: false,
        }
    }

    /// The seconds at which a standby that is looked at each second has its source set again, and those at which that
    /// is said.
    fn seconds(streams: impl Fn(u64) -> bool) -> (Vec<u64>, Vec<u64>) {
        let mut drought = ReplicationStall::default();
        let (mut tried, mut said) = (Vec::new(), Vec::new());
        for second in 0..=70 {
            let now = Time(0) + Span::secs(second);
            drought.see(&standby(streams(second)), now);
            if drought.lasts(now).is_some() {
                tried.push(second);
                if drought.is_to_be_said(now) {
                    said.push(second);
                }
            }
        }
        (tried, said)
    }

    #[test]
    fn a_source_without_wal_is_set_again_and_again_and_said_once_a_minute() {
        let (tried, said) = seconds(|_| false);
        assert_eq!(tried, (1..=14).map(|n| n * 5).collect::<Vec<_>>());
        assert_eq!(said, [5, 65]);
    }

    #[test]
    fn a_stream_ends_a_drought() {
        assert_eq!(seconds(|_| true), (vec![], vec![]));
        assert_eq!(seconds(|second| second % 5 > 2), (vec![], vec![]));
        assert_eq!(seconds(|second| second < 63).0, [68]);
    }

    #[test]
    fn a_drought_is_on_until_a_stream_has_lasted() {
        let mut drought = ReplicationStall::default();
        let on = [(0, false), (1, true), (2, true)].map(|(second, streams)| {
            drought.see(&standby(streams), Time(0) + Span::secs(second));
            drought.is_on()
        });
        assert_eq!(on, [true, true, false]);
    }

    #[test]
    fn a_stream_that_breaks_off_at_once_ends_none() {
        let (tried, said) = seconds(|second| second % 2 == 1);
        assert_eq!((tried[0], said[0]), (6, 6));
    }

    #[test]
    fn a_standby_without_a_source_has_no_drought() {
        let mut drought = ReplicationStall::default();
        drought.see(&standby(false), Time(0));
        let Instance::Standby { data, .. } = standby(false) else { unreachable!() };
        drought.see(
            &Instance::Standby { data, source: None, streaming: false, ready: true, starved: false },
            Time(0) + Span::secs(4),
        );
        assert_eq!(drought.lasts(Time(0) + Span::secs(9)), None);
    }
}
