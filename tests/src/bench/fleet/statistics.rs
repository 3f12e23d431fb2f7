//! Collects the latencies of heartbeats and the gaps between them.

use std::collections::BTreeMap;
use std::time::Duration;

use primacy_etcd::Instant;

/// Waits that begin and end, each identified by a number. Only those that end during the measurement are kept.
#[derive(Default)]
pub(super) struct Waits {
    pending: BTreeMap<usize, Instant>,
    ended: Vec<Duration>,
}

impl Waits {
    /// Starts a wait, unless it is pending.
    pub(super) fn begin(&mut self, id: usize) {
        self.pending.entry(id).or_insert_with(Instant::now);
    }

    /// Ends a wait, if it is pending.
    pub(super) fn end(&mut self, id: usize) {
        self.ended.extend(self.pending.remove(&id).map(|began| began.elapsed()));
    }

    /// Forgets the waits that have ended.
    pub(super) fn clear(&mut self) {
        self.ended.clear();
    }

    /// The number of waits that have ended.
    pub(super) fn count(&self) -> usize {
        self.ended.len()
    }

    /// The waits so far. Pending ones count if they have lasted longer than `limit`, or a stalled etcd would look fast.
    pub(super) fn distribution(&self, limit: Duration) -> Distribution {
        let overdue = self.pending.values().map(Instant::elapsed).filter(|wait| *wait > limit);
        let mut sorted: Vec<_> = self.ended.iter().copied().chain(overdue).collect();
        sorted.sort_unstable();
        Distribution { over_limit: sorted.iter().filter(|wait| **wait > limit).count(), sorted }
    }
}

/// The lengths of waits.
pub(super) struct Distribution {
    sorted: Vec<Duration>,
    over_limit: usize,
}

impl Distribution {
    /// The length that this share of the waits does not exceed.
    pub(super) fn quantile(&self, share: f64) -> Option<Duration> {
        self.sorted.get(((self.sorted.len() as f64 * share).ceil() as usize).saturating_sub(1)).copied()
    }

    /// The share of the waits that exceeded the limit.
    pub(crate) fn share_over_limit(&self) -> f64 {
        self.over_limit as f64 / self.sorted.len().max(1) as f64
    }
}

/// The heartbeats of one measurement.
pub(super) struct Heartbeats {
    /// Confirmed heartbeats per second.
    pub rate: f64,
    /// From the first attempt until a heartbeat is confirmed; the limit is the request timeout.
    pub latency: Distribution,
    /// Between two heartbeats that reach a standby's watch; the limit is the failover delay.
    pub gaps: Distribution,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overdue_waits_count_although_they_have_not_ended() {
        let seconds = Duration::from_secs;
        let pending = [(0, Instant::now() - seconds(100)), (1, Instant::now())].into();
        let distribution =
            Waits { pending, ended: [3, 1, 2].map(seconds).to_vec() }.distribution(seconds(50));
        assert_eq!((distribution.quantile(0.5), distribution.share_over_limit()), (Some(seconds(2)), 0.25));
        assert!(distribution.quantile(1.0) >= Some(seconds(100)));
        assert_eq!(Waits::default().distribution(seconds(1)).quantile(0.5), None);
    }
}
