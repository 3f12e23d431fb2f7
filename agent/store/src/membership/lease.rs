//! The store lease that Patroni's `leader` and member keys are attached to. It is unrelated to the leader lease of
//! the failover protocol.

use crate::backend::LeaseId;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// This member's store lease, shared by the tasks that write keys with it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedLease(Arc<Mutex<Option<LeaseId>>>);

impl SharedLease {
    pub(crate) fn get(&self) -> Option<LeaseId> {
        *self.lock()
    }

    pub(crate) fn set(&self, lease: LeaseId) {
        *self.lock() = Some(lease);
    }

    /// Forgets `expired`, unless another task has already replaced it with a new lease.
    pub(super) fn clear(&self, expired: Option<LeaseId>) {
        self.lock().take_if(|lease| Some(*lease) == expired);
    }

    fn lock(&self) -> MutexGuard<'_, Option<LeaseId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
