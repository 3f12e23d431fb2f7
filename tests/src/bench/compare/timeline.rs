//! Reads the times of events from the logs of a host, and splits an interval at such times.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::cluster::Cluster;
use crate::network::Host;
use crate::system::time::Timestamp;

const DAY: i64 = 86_400_000_000;

/// The lines that a host's agent and PostgreSQL have logged within an interval.
pub(super) struct Timeline(Vec<(Timestamp, String)>);

impl Timeline {
    /// Reads the lines from `from` to `to`, sorted by time. Under Patroni, PostgreSQL writes to the agent's log.
    pub(super) fn read(cluster: &Cluster, host: Host, from: Timestamp, to: Timestamp) -> Timeline {
        let now = Timestamp::now();
        let wall = wall_clock(now);
        let mut lines = Vec::new();
        for log in [cluster.node(host).log(), cluster.node(host).postgres_log()] {
            for line in log.lines() {
                let at = time_of_day(line).map(|time| Timestamp(now.0 - (wall - time).rem_euclid(DAY)));
                lines.extend(at.filter(|at| (from..=to).contains(at)).map(|at| (at, line.to_owned())));
            }
        }
        lines.sort();
        Timeline(lines)
    }

    /// The times of the agent's events with one of these names.
    pub(super) fn events<'a>(&'a self, names: &'a [&str]) -> impl DoubleEndedIterator<Item = Timestamp> + 'a {
        let matches =
            |line: &str| crate::lab::logs::events(line).any(|event| names.contains(&event.name.as_str()));
        self.0.iter().filter(move |(_, line)| matches(line)).map(|(at, _)| *at)
    }

    /// The times of PostgreSQL's messages that begin with `text`.
    pub(super) fn messages(&self, text: &str) -> impl DoubleEndedIterator<Item = Timestamp> {
        self.lines(format!("] LOG:  {text}"))
    }

    /// The times of the lines that contain `text`.
    pub(super) fn lines(&self, text: String) -> impl DoubleEndedIterator<Item = Timestamp> {
        self.0.iter().filter(move |(_, line)| line.contains(&text)).map(|(at, _)| *at)
    }
}

/// Microseconds since 1970.
fn wall_clock(at: Timestamp) -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as i64
        - (Timestamp::now().0 - at.0)
}

/// The time of day, as the logs show it.
pub(super) fn clock(at: Timestamp) -> String {
    let millis = wall_clock(at) % DAY / 1_000;
    let seconds = millis / 1_000;
    format!("{:02}:{:02}:{:02}.{:03}", seconds / 3_600, seconds / 60 % 60, seconds % 60, millis % 1_000)
}

/// Microseconds since midnight of a line that begins with an ISO date and a time in UTC.
fn time_of_day(line: &str) -> Option<i64> {
    let mut fields = line.get(11..)?.split([' ', 'Z']).next()?.splitn(3, ':');
    let minutes = fields.next()?.parse::<i64>().ok()? * 60 + fields.next()?.parse::<i64>().ok()?;
    let seconds: f64 = fields.next()?.parse().ok()?;
    Some(minutes * 60_000_000 + (seconds * 1e6).round() as i64)
}

/// The seconds between `start`, each mark and `end`. They are never negative, and add up to the whole interval.
pub(super) fn split(start: Timestamp, marks: &[Timestamp], end: Timestamp) -> Vec<f64> {
    let mut previous = start;
    let length = |mark: &Timestamp| {
        let mark = (*mark).clamp(previous, end);
        mark.since(std::mem::replace(&mut previous, mark))
    };
    marks.iter().chain([&end]).map(length).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_times_of_the_agent_and_of_postgresql() {
        assert_eq!(time_of_day("2026-12-26T01:02:03.000456Z  INFO [h1] agent started"), Some(3_723_000_456));
        assert_eq!(time_of_day("2026-12-26 01:02:03.456 UTC [274] LOG:  shutting down"), Some(3_723_456_000));
        assert_eq!(time_of_day("  Database cluster state: in production"), None);
    }

    #[test]
    fn marks_out_of_order_give_no_negative_phase() {
        let at = |seconds: i64| Timestamp(seconds * 1_000_000);
        assert_eq!(split(at(1), &[at(2), at(4), at(7)], at(11)), [1.0, 2.0, 3.0, 4.0]);
        assert_eq!(split(at(1), &[at(5), at(4), at(12)], at(11)), [4.0, 0.0, 6.0, 0.0]);
    }
}
