//! Rules for etcd's disk and database, from etcd's own metrics.

use super::subjects::{each_etcd, period};
use crate::doctor::facts::{EtcdMetrics, Facts};
use crate::doctor::outcome::Outcome;
use primacy_postgres::Bytes;

const HOUR: f64 = 3_600.0;
const DAY: f64 = 24.0 * HOUR;

/// An etcd that has run for fewer seconds has a write rate that its startup dominates.
const STEADY_AFTER: f64 = 600.0;

/// An external etcd may keep days of history on purpose.
const EXTERNAL_HISTORY_MAX: f64 = 7.0 * DAY;

/// Fewer slow fsyncs than this are outliers, whatever their share.
const SLOW_FSYNCS_MIN: f64 = 10.0;

pub(super) fn fsync(facts: &Facts) -> Vec<Outcome> {
    let timeout = match &facts.config {
        Ok(config) => config.timing.request_timeout.as_secs_f64(),
        Err(reason) => return vec![Outcome::unknown(reason)],
    };
    let remedy = "give etcd's data directory a disk of its own, preferably an SSD, or raise ttl";
    let limit = format!("requests time out after {:.0} ms", timeout * 1e3);
    each_etcd(facts, |metrics| {
        let total = metrics.fsync_buckets.last().map_or(0.0, |(_, count)| *count);
        let (recent, mean) = metrics.recent_fsyncs;
        // The histogram covers the life of the process, and would hide a disk that has only just become slow.
        if recent >= 2 && mean.as_secs_f64() > timeout {
            let mean = mean.as_millis();
            return Outcome::critical(format!("etcd's WAL fsyncs now take {mean} ms; {limit}"), remedy);
        }
        let is_frequent = |slow: f64| slow > total / 100.0;
        let frequently_exceeded = metrics.fsync_buckets.iter().rev().find(|(bound, count)| {
            *bound > timeout / 3.0 && is_frequent(total - count) && total - count >= SLOW_FSYNCS_MIN
        });
        if let Some((bound, count)) = frequently_exceeded {
            let share = (total - count) / total * 100.0;
            let milliseconds = bound * 1e3;
            let message = format!("{share:.0}% of etcd's WAL fsyncs took over {milliseconds:.0} ms; {limit}");
            return Outcome::warning(message, remedy).critical_if(*bound > timeout);
        }
        match metrics.fsync_buckets.iter().find(|(_, count)| !is_frequent(total - count)) {
            Some((bound, _)) if total > 0.0 => {
                Outcome::ok(format!("99% of {total} WAL fsyncs took at most {:.0} ms", bound * 1e3))
            }
            _ => Outcome::unknown("etcd has not reported any WAL fsync"),
        }
    })
}

/// The growth of an uncompacted history.
struct Growth {
    bytes_per_second: f64,
    /// The estimated age of the oldest revision.
    history_seconds: f64,
}

/// Multiplies the mean size of a stored revision by the rate of revisions since etcd's start.
fn growth(metrics: &EtcdMetrics) -> Option<Growth> {
    let revisions = metrics.revision - metrics.compacted_revision;
    // etcd counts no revisions since its start, only puts, of which a transaction can have several.
    let rate = metrics.puts.min(metrics.revision) / metrics.uptime_seconds.max(1.0);
    (revisions > 0.0 && rate > 0.0).then(|| Growth {
        bytes_per_second: metrics.in_use_bytes / revisions * rate,
        history_seconds: revisions / rate,
    })
}

pub(super) fn compaction(facts: &Facts) -> Vec<Outcome> {
    let is_managed = facts.etcd.is_managed;
    each_etcd(facts, |metrics| {
        let has_compacted = metrics.compacted_revision > 0.0;
        let growth = growth(metrics);
        let is_steady = metrics.uptime_seconds >= STEADY_AFTER;
        // The age of the history is an estimate, so it may exceed the retention by a wide margin.
        let history_max =
            facts.etcd.retention.map_or(EXTERNAL_HISTORY_MAX, |it| 4.0 * it.as_secs_f64().max(HOUR));
        let overdue =
            growth.as_ref().map(|it| it.history_seconds).filter(|age| is_steady && *age > history_max);
        let problem = match overdue {
            _ if !has_compacted && !is_managed => "etcd has never compacted its history".to_owned(),
            Some(age) => format!("etcd has not compacted about {} of history", period(age)),
            None if has_compacted => return Outcome::ok("etcd compacts its history"),
            None => return Outcome::ok("the first compaction is not due yet"),
        };
        let seconds_left = growth
            .as_ref()
            .map(|it| (metrics.quota_bytes - metrics.in_use_bytes).max(0.0) / it.bytes_per_second);
        let forecast = growth.zip(seconds_left).map(|(growth, left)| {
            format!(
                "; at {} a day, measured over {}, it reaches its quota of {} in {}",
                Bytes((growth.bytes_per_second * DAY) as u64),
                period(metrics.uptime_seconds),
                Bytes(metrics.quota_bytes as u64),
                period(left)
            )
        });
        let remedy = if is_managed {
            "see `primacy etcd status` and the agents' logs for the reason"
        } else {
            "start etcd with --auto-compaction-mode=periodic --auto-compaction-retention=1h; this finding ends with \
             the first compaction"
        };
        Outcome::warning(problem + &forecast.unwrap_or_default(), remedy)
            .critical_if(is_steady && seconds_left.is_some_and(|left| left < 7.0 * DAY))
    })
}

pub(super) fn quota(facts: &Facts) -> Vec<Outcome> {
    each_etcd(facts, |metrics| {
        if metrics.quota_bytes <= 0.0 {
            return Outcome::skipped("etcd has no quota");
        }
        let percent = metrics.size_bytes / metrics.quota_bytes * 100.0;
        let [size, in_use, quota] =
            [metrics.size_bytes, metrics.in_use_bytes, metrics.quota_bytes].map(|bytes| Bytes(bytes as u64));
        let message =
            format!("etcd's database has {size} ({in_use} in use), {percent:.0}% of its quota of {quota}");
        if percent < 70.0 {
            return Outcome::ok(message);
        }
        let remedy = if facts.etcd.is_managed {
            "run `primacy etcd defrag`"
        } else {
            "compact it and defragment one member at a time (/usr/share/primacy/docs/operations/etcd.md, \"etcd is full\"), or raise \
             --quota-backend-bytes"
        };
        Outcome::warning(message, remedy).critical_if(percent >= 90.0)
    })
}
