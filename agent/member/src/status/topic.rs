//! Values that are shared between threads without making a reader wait.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A value that is replaced as a whole. Readers and a writer exclude each other only while they copy a pointer, so the
/// event loop can use it. Clones refer to the same value.
#[derive(Clone, Debug, Default)]
pub struct Shared<T>(Arc<Locks<T>>);

#[derive(Debug, Default)]
struct Locks<T> {
    value: Mutex<Arc<T>>,
    /// Held by a writer, so that no update is lost.
    writing: Mutex<()>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<T: Clone> Shared<T> {
    /// The present value. Later changes do not affect it.
    pub fn get(&self) -> Arc<T> {
        lock(&self.0.value).clone()
    }

    /// Replaces the value, and returns the previous one.
    pub fn set(&self, value: T) -> Arc<T> {
        let _writing = lock(&self.0.writing);
        let value = Arc::new(value);
        std::mem::replace(&mut lock(&self.0.value), value)
    }

    /// Changes a copy of the value, which then replaces it.
    pub fn update<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        // `before` outlives the lock on the value, so that it is not freed under that lock.
        let _writing = lock(&self.0.writing);
        let before = self.get();
        let mut value = Arc::new(T::clone(&before));
        let result = change(Arc::make_mut(&mut value));
        *lock(&self.0.value) = value;
        result
    }
}

/// A [`Shared`] value that everybody can read. Only one component can write it.
#[derive(Default)]
pub struct Topic<T> {
    value: Shared<T>,
    has_owner: AtomicBool,
}

impl<T: Clone> Topic<T> {
    /// The present value.
    pub fn get(&self) -> Arc<T> {
        self.value.get()
    }

    /// Makes the caller the owner, and returns the only handle that can write. A component calls this when it starts.
    ///
    /// # Panics
    /// If the topic has had an owner.
    #[track_caller]
    pub fn writer(&self) -> Writer<T> {
        let had_owner = self.has_owner.swap(true, Ordering::Relaxed);
        assert!(!had_owner, "a topic has only one owner");
        Writer(self.value.clone())
    }
}

/// The right to write a [`Topic`]. It cannot be cloned. The default one belongs to no topic.
#[derive(Default)]
pub struct Writer<T>(pub(crate) Shared<T>);

impl<T: Clone> Writer<T> {
    /// See [`Shared::get`].
    pub fn get(&self) -> Arc<T> {
        self.0.get()
    }

    /// See [`Shared::set`].
    pub fn set(&self, value: T) -> Arc<T> {
        self.0.set(value)
    }

    /// See [`Shared::update`].
    pub fn update<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        self.0.update(change)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "only one owner")]
    fn a_topic_cannot_be_claimed_twice() {
        let topic = Topic::<u8>::default();
        drop(topic.writer());
        topic.writer();
    }
}
