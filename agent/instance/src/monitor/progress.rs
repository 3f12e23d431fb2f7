//! Publishes the progress of long operations such as a clone, with the transfer rate and the estimated time
//! left.

use primacy_core::Lsn;
use primacy_member::host::clock::{IDLE_TICK, tick};
use primacy_member::status::StatusHandle;
use primacy_member::status::progress::ProgressReport;
use primacy_postgres::{Instant, Postgres, Progress};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The interval between two samples; short enough to show an operation that takes only a second.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long samples stay frequent after an operation has begun or shown progress.
const BUSY_PERIOD: Duration = Duration::from_secs(5);

/// The rate is averaged over this period. An average since the start would hide that the network has just slowed down.
const RATE_WINDOW: Duration = Duration::from_secs(5);

/// Computes the rate of the current operation from recent samples.
#[derive(Default)]
struct RateMeter {
    /// The description and start time of the operation that the samples belong to.
    operation: Option<(&'static str, Instant)>,
    /// The time and the bytes done of each sample, oldest first.
    samples: VecDeque<(Instant, u64)>,
}

impl RateMeter {
    /// Adds a sample and returns the report for `now`.
    fn read(&mut self, progress: &Progress, now: Instant) -> ProgressReport {
        let Progress { what, began, done_bytes: done, total_bytes: total, position } = *progress;
        if self.operation != Some((what, began)) {
            *self = RateMeter { operation: Some((what, began)), samples: [(began, 0)].into() };
        }
        self.samples.push_back((now, done));
        // Keep one sample from before the window, so that the rate covers all of it.
        while self.samples.get(1).is_some_and(|(at, _)| now.duration_since(*at) >= RATE_WINDOW) {
            self.samples.pop_front();
        }
        let has_bytes = done > 0 || total.is_some();
        let rate = self.samples.front().filter(|_| has_bytes).and_then(|(since, before)| {
            let millis = now.duration_since(*since).as_millis();
            let bytes = u128::from(done.saturating_sub(*before)) * 1_000;
            u64::try_from(bytes.checked_div(millis)?).ok()
        });
        // No estimate at 100 %: the last WAL and the final sync are not counted and may still take a while.
        let left = total.map(|total| total.saturating_sub(done)).filter(|left| *left > 0);
        let percent = total.and_then(|total| (u128::from(done) * 100).checked_div(u128::from(total)));
        ProgressReport {
            what: what.to_owned(),
            seconds: now.duration_since(began).as_secs(),
            done_bytes: has_bytes.then_some(done),
            total_bytes: total,
            // The total is only `pg_basebackup`'s estimate, and may be exceeded.
            percent: percent.map(|percent| percent.min(100) as u64),
            lsn: position.map(|position| Lsn(position).to_string()),
            bytes_per_second: rate,
            eta_seconds: left.zip(rate).and_then(|(left, rate)| left.checked_div(rate)),
        }
    }
}

/// Updates the progress in the status, and emits a `progress` event once a second. This is a separate task
/// because no probe runs during an operation. `operations` is notified when one begins.
pub(super) async fn publish(postgres: Postgres, status: StatusHandle, operations: Arc<Notify>) {
    let topic = status.progress.writer();
    let mut meter = RateMeter::default();
    let mut emitted = None;
    let mut busy_at = Instant::now();
    loop {
        let report = postgres.progress().map(|progress| meter.read(&progress, Instant::now()));
        if let Some(report) = &report
            && emitted.replace((meter.operation, report.seconds)) != Some((meter.operation, report.seconds))
        {
            status.events.emit("progress", report, report);
        }
        if report.is_some() || status.activity.get().is_some() {
            busy_at = Instant::now();
        }
        topic.set(report);
        tokio::select! {
            () = tick(if busy_at.elapsed() < BUSY_PERIOD { POLL_INTERVAL } else { IDLE_TICK }) => {}
            () = operations.notified() => busy_at = Instant::now(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    /// The progress of a clone that started at `began`.
    fn clone(began: Instant, done_bytes: u64, total_bytes: Option<u64>) -> Progress {
        Progress { what: "copy", began, done_bytes, total_bytes, position: None }
    }

    #[test]
    fn rate_covers_only_the_last_seconds() {
        let began = Instant::now();
        let after = |seconds| began + Duration::from_secs(seconds);
        let mut meter = RateMeter::default();
        let mut read = |seconds, done| meter.read(&clone(began, done * MB, Some(1_000 * MB)), after(seconds));
        assert_eq!(read(0, 0).bytes_per_second, None, "no time has passed");
        let early = read(1, 100);
        assert_eq!((early.bytes_per_second, early.eta_seconds), (Some(100 * MB), Some(9)));
        // 100 MB in the first second, 10 MB/s until the tenth, then 1 MB/s.
        (2..=10).for_each(|second| drop(read(second, second * 10 + 90)));
        let late = (11..=20).map(|second| read(second, 180 + second)).last().unwrap_or_default();
        assert_eq!((late.bytes_per_second, late.eta_seconds), (Some(MB), Some(800)));
        assert_eq!((late.seconds, late.percent, late.done_bytes), (20, Some(20), Some(200 * MB)));
        let stuck = (21..=30).map(|second| read(second, 200)).last().unwrap_or_default();
        assert_eq!((stuck.bytes_per_second, stuck.eta_seconds), (Some(0), None), "no estimate at rate 0");
    }

    #[test]
    fn new_operation_resets_the_rate() {
        let began = Instant::now();
        let second = began + Duration::from_secs(1);
        let mut meter = RateMeter::default();
        meter.read(&clone(began, 500 * MB, None), second);
        let next = meter.read(&clone(second, 2 * MB, None), second + Duration::from_secs(1));
        assert_eq!((next.bytes_per_second, next.seconds), (Some(2 * MB), 1));
    }

    #[test]
    fn omits_unknown_fields() {
        let began = Instant::now();
        let now = began + Duration::from_secs(3);
        let report = |progress: &Progress| RateMeter::default().read(progress, now);
        let fields = |progress: &Progress| serde_json::to_value(report(progress)).expect("a document");
        assert_eq!(fields(&clone(began, 0, None)), serde_json::json!({"what": "copy", "seconds": 3}));
        let recovery = Progress { position: Some(0x500_0060), ..clone(began, 3 * MB, None) };
        let expected = serde_json::json!({"what": "copy", "seconds": 3, "done_bytes": 3 * MB, "lsn": "0/5000060",
            "bytes_per_second": MB});
        assert_eq!(fields(&recovery), expected);
        let full = report(&clone(began, 9 * MB, Some(6 * MB)));
        assert_eq!((full.percent, full.eta_seconds), (Some(100), None), "more than was estimated");
        assert_eq!(report(&clone(began, 0, Some(0))).percent, None);
    }

    #[test]
    fn displays_on_one_line() {
        let began = Instant::now();
        let line = |seconds, progress: &Progress| {
            RateMeter::default().read(progress, began + Duration::from_secs(seconds)).to_string()
        };
        let half = clone(began, 420 * MB, Some(1_000 * MB));
        let none = clone(began, 0, None);
        assert_eq!(line(12, &half), "copy, 42 %, 35 MB/s, 16 s left");
        assert_eq!(line(125, &none), "copy, for 2 min");
        let recovery = Progress { position: Some(0x1_0500_0060), ..clone(began, 50 << 30, None) };
        assert_eq!(line(9_000, &recovery), "copy, 50 GB, at 1/5000060, 5825 kB/s");
    }
}
