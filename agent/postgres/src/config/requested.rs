//! The configuration that the user has requested, and how much of it is in effect.

use crate::settings::DesiredConfig;
use crate::util::shared::Shared;
use std::sync::Arc;
use tokio::sync::{Mutex, MutexGuard};

#[derive(Clone, Debug)]
pub(crate) struct Requested {
    state: Shared<State>,
    change: Arc<Mutex<()>>,
}

#[derive(Debug)]
struct State {
    /// The most recently requested configuration, which the next start uses.
    desired: Arc<DesiredConfig>,
    /// The configuration that a server last accepted. It is restored when a change is rejected.
    accepted: Arc<DesiredConfig>,
    /// The server is a primary, or is starting as one.
    primary: bool,
    /// The requested configuration is not known to be completely in effect.
    deferred: bool,
    /// An operator may start the server.
    manual_start: bool,
}

impl Requested {
    pub(crate) fn new(initial: DesiredConfig) -> Requested {
        let desired = Arc::new(initial);
        let state = State {
            accepted: Arc::clone(&desired),
            desired,
            primary: false,
            deferred: false,
            manual_start: false,
        };
        Requested { state: Shared::new(state), change: Arc::default() }
    }

    /// Held while a configuration is being applied, because two concurrent changes would undo each other.
    pub(crate) async fn exclusive(&self) -> MutexGuard<'_, ()> {
        self.change.lock().await
    }

    /// The configuration for both roles.
    pub(crate) fn desired(&self) -> Arc<DesiredConfig> {
        Arc::clone(&self.state.lock().desired)
    }

    /// The configuration for the server's current role.
    pub(crate) fn for_role(&self) -> Arc<DesiredConfig> {
        let state = self.state.lock();
        Arc::clone(state.desired.primary.as_ref().filter(|_| state.primary).unwrap_or(&state.desired))
    }

    /// Whether the configuration of a primary applies.
    pub(crate) fn is_primary(&self) -> bool {
        self.state.lock().primary
    }

    pub(crate) fn set_primary(&self, primary: bool) {
        self.state.lock().primary = primary;
    }

    pub(crate) fn permits_manual_start(&self) -> bool {
        self.state.lock().manual_start
    }

    pub(crate) fn set_manual_start(&self, is_permitted: bool) {
        self.state.lock().manual_start = is_permitted;
    }

    pub(crate) fn is_deferred(&self) -> bool {
        self.state.lock().deferred
    }

    pub(crate) fn is_applied(&self, config: &DesiredConfig) -> bool {
        let state = self.state.lock();
        !state.deferred && *state.accepted == *config && *state.desired == *config
    }

    /// Replaces the configuration. It is deferred until a server accepts it.
    pub(crate) fn request(&self, config: Arc<DesiredConfig>) {
        let mut state = self.state.lock();
        state.desired = config;
        state.deferred = true;
    }

    pub(crate) fn accept(&self, config: Arc<DesiredConfig>) {
        let mut state = self.state.lock();
        state.accepted = config;
        state.deferred = false;
    }

    /// Returns to the configuration that a server last accepted.
    pub(crate) fn revert(&self) {
        let mut state = self.state.lock();
        state.desired = Arc::clone(&state.accepted);
        state.deferred = false;
    }
}
