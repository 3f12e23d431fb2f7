//! What is made from files that may be renewed at any time.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::Error;

/// How old a look at the files may be when the next one begins.
const AGE_MAX: Duration = Duration::from_secs(10);

/// A value, what it is made from, and how to make it again. Two are equal if they are made from the same.
pub(crate) struct Fresh<K, T> {
    shared: Arc<Shared<K, T>>,
}

struct Shared<K, T> {
    from: K,
    make: fn(&K) -> Result<T, Error>,
    state: Mutex<State<T>>,
}

struct State<T> {
    value: Arc<T>,
    /// When the last look began.
    looked: Instant,
    looking: bool,
    /// What the last look found wrong: it is told once.
    wrong: Option<Error>,
}

impl<K: Send + Sync + 'static, T: Send + Sync + 'static> Fresh<K, T> {
    /// It begins with `first`, and goes on with what `make` gives, whenever that gives something.
    pub(crate) fn new(first: T, from: K, make: fn(&K) -> Result<T, Error>) -> Fresh<K, T> {
        let value = Arc::new(first);
        let state = Mutex::new(State { value, looked: Instant::now(), looking: false, wrong: None });
        Fresh { shared: Arc::new(Shared { from, make, state }) }
    }

    /// Looks at the files now, on this thread.
    pub(crate) fn reload(&self) {
        self.shared.look();
    }

    /// The value as last made. If that is a while ago a look at the files begins, for those who ask later: a disk may
    /// hang.
    pub(crate) fn current(&self) -> Arc<T> {
        self.current_at(Instant::now())
    }

    pub(crate) fn current_at(&self, now: Instant) -> Arc<T> {
        let mut state = self.shared.state();
        if !state.looking && now.saturating_duration_since(state.looked) > AGE_MAX {
            state.looked = now;
            let shared = self.shared.clone();
            let look =
                std::thread::Builder::new().name("certificates".to_owned()).spawn(move || shared.look());
            state.looking = look.is_ok();
        }
        state.value.clone()
    }
}

impl<K, T> Shared<K, T> {
    fn look(&self) {
        let made = (self.make)(&self.from);
        let mut state = self.state();
        state.looking = false;
        match made {
            Ok(value) => {
                state.value = Arc::new(value);
                state.wrong = None;
            }
            Err(error) => {
                if state.wrong.as_ref() != Some(&error) {
                    tracing::warn!("TLS goes on with the certificates it has: {error}");
                }
                state.wrong = Some(error);
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K, T> Clone for Fresh<K, T> {
    fn clone(&self) -> Fresh<K, T> {
        Fresh { shared: self.shared.clone() }
    }
}

impl<K: PartialEq, T> PartialEq for Fresh<K, T> {
    fn eq(&self, other: &Fresh<K, T>) -> bool {
        self.shared.from == other.shared.from
    }
}

impl<K: Eq, T> Eq for Fresh<K, T> {}

impl<K: fmt::Debug, T> fmt::Debug for Fresh<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shared.from.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn files_are_looked_at_again_in_the_background_and_a_bad_look_changes_nothing() {
        let (give, given) = mpsc::channel::<Result<u32, Error>>();
        let next: fn(&Mutex<mpsc::Receiver<_>>) -> _ =
            |given| given.lock().expect("one look").recv().expect("a look");
        let fresh = Fresh::new(1, Mutex::new(given), next);
        let (start, later) = (Instant::now(), |n: u32| Instant::now() + AGE_MAX * n + Duration::from_secs(1));
        assert_eq!(*fresh.current_at(start), 1);
        assert!(!fresh.shared.state().looking, "it was looked at just now");
        let done = || {
            while fresh.shared.state().looking {
                std::thread::yield_now()
            }
        };

        assert_eq!(*fresh.current_at(later(1)), 1, "nobody waits for the look");
        assert_eq!(*fresh.current_at(later(3)), 1, "nor begins another one");
        give.send(Err(Error { file: "a".to_owned(), reason: "half written".to_owned() }))
            .expect("a bad look");
        done();
        assert_eq!(*fresh.current_at(later(3)), 1);
        give.send(Ok(2)).expect("a good look");
        done();
        assert_eq!(*fresh.current_at(start), 2);
    }
}
