//! A cache for observations that need the network.

use primacy_os::runtime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

/// One observation.
pub(super) struct Sample<T> {
    pub(super) value: T,
    pub(super) began: Instant,
    ended: Instant,
}

/// Repeats an observation when it is requested, but one at a time and at most once per interval. So any number of clients
/// cause the same load, and an agent whose dashboard is closed causes none.
pub(super) struct Sampler<T> {
    latest: watch::Sender<Option<Arc<Sample<T>>>>,
    permit: Arc<Semaphore>,
    interval: Duration,
}

impl<T: Send + Sync + 'static> Sampler<T> {
    pub(super) fn new(interval: Duration) -> Sampler<T> {
        Sampler { latest: watch::Sender::default(), permit: Arc::new(Semaphore::new(1)), interval }
    }

    /// Returns the latest sample, after waiting up to `wait` for a new one if that is due. `observe` gets the previous sample.
    /// It runs on its own thread, because reading certificates and DNS lookups can block, and must not delay health checks.
    pub(super) async fn get<F: Future<Output = T>>(
        &self,
        wait: Duration,
        observe: impl FnOnce(Option<Arc<Sample<T>>>) -> F + Send + 'static,
    ) -> Option<Arc<Sample<T>>> {
        let mut updates = self.latest.subscribe();
        let previous = updates.borrow_and_update().clone();
        if previous.as_ref().is_some_and(|sample| sample.ended.elapsed() < self.interval) {
            return previous;
        }
        // The observation in progress may have ended since `previous` was read.
        if let Ok(permit) = self.permit.clone().try_acquire_owned()
            && !updates.borrow().has_changed()
        {
            let latest = self.latest.clone();
            let work = async move || {
                let began = Instant::now();
                let value = observe(previous).await;
                latest.send_replace(Some(Arc::new(Sample { value, began, ended: Instant::now() })));
                drop(permit);
            };
            if let Err(error) = runtime::spawn_thread("dashboard", work) {
                tracing::debug!(%error, "could not start a thread for the dashboard");
            }
        }
        let _ = timeout(wait, updates.changed()).await;
        self.latest.borrow().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use std::sync::atomic::{AtomicU32, Ordering};

    #[tokio::test]
    async fn clients_share_one_observation() {
        static RUNS: AtomicU32 = AtomicU32::new(0);
        let sampler = Sampler::new(Duration::from_secs(600));
        let long = Duration::from_secs(60);
        let get = || sampler.get(long, async |_| RUNS.fetch_add(1, Ordering::Relaxed));
        let mut samples = join_all((0..20).map(|_| get())).await;
        samples.push(get().await);
        assert!(samples.iter().all(|sample| sample.as_ref().is_some_and(|sample| sample.value == 0)));
    }

    #[tokio::test]
    async fn a_hung_observation_leaves_the_previous_sample() {
        let sampler = Sampler::new(Duration::ZERO);
        sampler.get(Duration::from_secs(60), async |_| 1).await.expect("a sample");
        let sample = sampler.get(Duration::from_millis(10), |_| std::future::pending()).await;
        assert_eq!(sample.map(|sample| sample.value), Some(1));
    }
}
