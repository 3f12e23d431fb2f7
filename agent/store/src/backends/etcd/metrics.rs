//! The few values that Primacy reads from an etcd member's `/metrics`.

use hyper::Method;
use primacy_member::http::Connection;
use primacy_member::settings::{Endpoint, StoreSettings};
use primacy_tls::ServerVerification;
use std::time::Duration;

/// A member's metrics. A value is `None` if this etcd version does not export it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EtcdMetrics {
    /// The database size at which the member rejects writes.
    pub quota_bytes: Option<u64>,
    /// The revision of the last compaction; 0 if there has been none.
    pub compacted_revision: Option<u64>,
    /// The leader changes that the member has seen since its start.
    pub leader_changes: Option<u64>,
    /// The puts that the member has applied since its start.
    pub puts: Option<u64>,
    /// The start of the process, in seconds since 1970.
    pub started_at: Option<u64>,
    /// The durations of the Raft log's fsync calls since the start.
    pub fsync: Histogram,
}

/// A Prometheus histogram of durations.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Histogram {
    buckets: Vec<(f64, u64)>,
    sum_seconds: f64,
}

impl Histogram {
    /// Each upper bound in seconds, in ascending order, with the number of samples up to it.
    pub fn buckets(&self) -> &[(f64, u64)] {
        &self.buckets
    }

    /// The number of samples.
    pub fn count(&self) -> u64 {
        self.buckets.last().map_or(0, |(_, count)| *count)
    }

    /// The mean of the samples, if there are any.
    pub fn mean(&self) -> Option<Duration> {
        Duration::try_from_secs_f64(self.sum_seconds / self.count() as f64).ok()
    }

    /// The upper bound of the bucket that holds this fraction of the samples, or the highest finite bound.
    pub fn quantile(&self, fraction: f64) -> Option<Duration> {
        let rank = (self.count() as f64 * fraction).ceil().max(1.0) as u64;
        let finite = || self.buckets.iter().filter(|(bound, _)| bound.is_finite());
        let (bound, _) = finite().find(|(_, count)| *count >= rank).or(finite().next_back())?;
        Duration::try_from_secs_f64(*bound).ok().filter(|_| self.count() > 0)
    }

    /// The samples that were added after `earlier`; all of them if the process has restarted since.
    pub fn since(&self, earlier: &Histogram) -> Histogram {
        let pairs = self.buckets.iter().zip(&earlier.buckets);
        let added: Option<Vec<_>> =
            pairs.map(|((bound, now), (_, before))| Some((*bound, now.checked_sub(*before)?))).collect();
        let added = added.filter(|buckets| buckets.len() == self.buckets.len());
        added.map_or_else(
            || self.clone(),
            |buckets| Histogram { buckets, sum_seconds: self.sum_seconds - earlier.sum_seconds },
        )
    }
}

impl EtcdMetrics {
    /// Fetches the metrics from the client port `endpoint`. Loading the TLS files blocks.
    pub async fn fetch(store: &StoreSettings, endpoint: &str, timeout: Duration) -> Option<EtcdMetrics> {
        let endpoint: Endpoint = endpoint.parse().ok()?;
        let client = |files| primacy_tls::Client::new(files, ServerVerification::Names, "http/1.1");
        let tls = store.tls_files.clone().map(client).transpose().ok()?;
        let get = async {
            Connection::open(tls.as_ref(), &endpoint).await?.fetch(Method::GET, "/metrics", None, "").await
        };
        let (code, text) = tokio::time::timeout(timeout, get).await.ok()?.ok()?;
        (code == 200).then(|| EtcdMetrics::parse(&text))
    }

    fn parse(text: &str) -> EtcdMetrics {
        let lines = text.lines().filter(|line| line.starts_with("etcd_") || line.starts_with("process_"));
        let lines = lines.filter_map(|line| line.rsplit_once(' '));
        let all: Vec<_> =
            lines.filter_map(|(name, value)| Some((name, value.parse::<f64>().ok()?))).collect();
        let samples = || all.iter().copied();
        let exact = |wanted| samples().find(|(name, _)| *name == wanted).map(|(_, value)| value);
        let value = |wanted| exact(wanted).map(|value| value as u64);
        let bucket = |(name, count): (&str, f64)| {
            let bound = name.strip_prefix("etcd_disk_wal_fsync_duration_seconds_bucket{le=\"")?;
            Some((bound.strip_suffix("\"}")?.parse().ok()?, count as u64))
        };
        EtcdMetrics {
            quota_bytes: value("etcd_server_quota_backend_bytes"),
            compacted_revision: value("etcd_debugging_mvcc_compact_revision"),
            leader_changes: value("etcd_server_leader_changes_seen_total"),
            puts: value("etcd_mvcc_put_total"),
            started_at: value("process_start_time_seconds"),
            fsync: Histogram {
                buckets: samples().filter_map(bucket).collect(),
                sum_seconds: exact("etcd_disk_wal_fsync_duration_seconds_sum").unwrap_or_default(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fsync(counts: [u64; 3]) -> Histogram {
        let line = |(bound, count)| {
            format!("etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"{bound}\"}} {count}\n")
        };
        EtcdMetrics::parse(&["0.001", "0.5", "+Inf"].into_iter().zip(counts).map(line).collect::<String>())
            .fsync
    }

    #[test]
    fn quantiles_cover_all_samples_or_recent_ones() {
        let before = fsync([1000, 1000, 1000]);
        let after = fsync([1000, 1004, 1005]);
        assert_eq!(after.quantile(0.99), Some(Duration::from_millis(1)));
        assert_eq!(after.since(&before).quantile(0.99), Some(Duration::from_millis(500)));
        assert_eq!(before.since(&after), before, "a restart resets the counts");
        assert_eq!(after.since(&after).quantile(0.99), None);
    }

    #[test]
    fn reads_numbers_in_scientific_notation() {
        let metrics = EtcdMetrics::parse("# HELP a 1\netcd_server_quota_backend_bytes 2.147483648e+09\n");
        assert_eq!((metrics.quota_bytes, metrics.leader_changes), (Some(2 << 30), None));
    }
}
