//! A value that is reloaded in the background from files that may be replaced at any time.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use crate::files::Error;

/// The minimum interval between two background reloads.
const AGE_MAX: Duration = Duration::from_secs(10);

/// All values of this process, for [`reload_all`].
static ALL: Mutex<Vec<Weak<dyn Reload>>> = Mutex::new(Vec::new());

trait Reload: Send + Sync {
    fn reload(&self);
}

/// Reloads the files of every client and server of this process, on the calling thread.
///
/// Otherwise the first connection after a long idle period uses the certificate from before that period, which may have
/// expired. Errors are logged, and the previous certificates stay in use.
pub fn reload_all() {
    let all = ALL.lock().unwrap_or_else(PoisonError::into_inner).clone();
    all.iter().filter_map(Weak::upgrade).for_each(|value| value.reload());
}

/// A value with its source and its load function. Two values are equal if their sources are.
pub(crate) struct Reloading<K, T> {
    shared: Arc<Shared<K, T>>,
}

struct Shared<K, T> {
    source: K,
    load: fn(&K) -> Result<T, Error>,
    state: Mutex<State<T>>,
}

struct State<T> {
    value: Arc<T>,
    /// When the last background reload began.
    reloaded_at: Instant,
    in_progress: bool,
    /// The error of the last reload, kept so that it is logged only once.
    last_error: Option<Error>,
}

impl<K: Send + Sync + 'static, T: Send + Sync + 'static> Reloading<K, T> {
    /// Starts with the value `first`, which each successful call of `load` replaces.
    pub(crate) fn new(first: T, source: K, load: fn(&K) -> Result<T, Error>) -> Reloading<K, T> {
        let value = Arc::new(first);
        let state =
            Mutex::new(State { value, reloaded_at: Instant::now(), in_progress: false, last_error: None });
        let shared = Arc::new(Shared { source, load, state });
        let mut all = ALL.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|value| value.strong_count() > 0);
        all.push(Arc::<Shared<K, T>>::downgrade(&shared));
        Reloading { shared }
    }

    /// Reloads the files on the calling thread.
    pub(crate) fn reload(&self) {
        self.shared.reload();
    }

    /// The most recently loaded value. If it is old, a reload starts in the background for later callers: a
    /// disk may hang, so this call never waits.
    pub(crate) fn current(&self) -> Arc<T> {
        self.current_at(Instant::now())
    }

    pub(crate) fn current_at(&self, now: Instant) -> Arc<T> {
        let mut state = self.shared.state();
        if !state.in_progress && now.saturating_duration_since(state.reloaded_at) > AGE_MAX {
            state.reloaded_at = now;
            let shared = self.shared.clone();
            let reload =
                std::thread::Builder::new().name("certificates".to_owned()).spawn(move || shared.reload());
            state.in_progress = reload.is_ok();
        }
        state.value.clone()
    }
}

impl<K: Send + Sync, T: Send + Sync> Reload for Shared<K, T> {
    fn reload(&self) {
        let loaded = (self.load)(&self.source);
        let mut state = self.state();
        state.in_progress = false;
        match loaded {
            Ok(value) => {
                state.value = Arc::new(value);
                state.last_error = None;
            }
            Err(error) => {
                if state.last_error.as_ref() != Some(&error) {
                    tracing::warn!(%error, "could not reload the TLS certificates; continuing with the previous ones");
                }
                state.last_error = Some(error);
            }
        }
    }
}

impl<K, T> Shared<K, T> {
    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K, T> Clone for Reloading<K, T> {
    fn clone(&self) -> Reloading<K, T> {
        Reloading { shared: self.shared.clone() }
    }
}

impl<K: PartialEq, T> PartialEq for Reloading<K, T> {
    fn eq(&self, other: &Reloading<K, T>) -> bool {
        self.shared.source == other.shared.source
    }
}

impl<K: Eq, T> Eq for Reloading<K, T> {}

impl<K: fmt::Debug, T> fmt::Debug for Reloading<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shared.source.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn reloads_in_the_background_and_ignores_a_failed_reload() {
        let (give, given) = mpsc::channel::<Result<u32, Error>>();
        let next: fn(&Mutex<mpsc::Receiver<_>>) -> _ =
            |given| given.lock().expect("a single reload").recv().expect("a reload result");
        let reloading = Reloading::new(1, Mutex::new(given), next);
        let start = Instant::now();
        let later = |n: u32| Instant::now() + AGE_MAX * n + Duration::from_secs(1);
        assert_eq!(*reloading.current_at(start), 1);
        assert!(!reloading.shared.state().in_progress, "the value is still recent");
        let done = || {
            while reloading.shared.state().in_progress {
                std::thread::yield_now()
            }
        };

        assert_eq!(*reloading.current_at(later(1)), 1, "the caller does not wait for the reload");
        assert_eq!(*reloading.current_at(later(3)), 1, "no second reload starts");
        give.send(Err(Error { file: "a".to_owned(), reason: "half written".to_owned() }))
            .expect("a failed reload");
        done();
        assert_eq!(*reloading.current_at(later(3)), 1);
        give.send(Ok(2)).expect("a successful reload");
        done();
        assert_eq!(*reloading.current_at(start), 2);
    }
}
