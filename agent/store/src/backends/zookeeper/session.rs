//! Keeps a session on a server that answers.
//!
//! The library changes servers only after a good part of the session timeout, which is too late for a heartbeat. Each session
//! therefore has one server, and a slow request makes this module look for another. The publisher moves its keys to the new session
//! before the old one expires.

use super::servers::{Servers, parse};
use crate::backend::StoreError;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use primacy_member::host::machine;
use primacy_member::settings::Address;
use std::collections::BTreeSet;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use zookeeper_client::{Client, Error, MultiWriteError, SessionState};

/// A request that takes this long starts the search for another server. It is shorter than the core's request timeout.
const SLOW_REQUEST: Duration = Duration::from_millis(250);

/// The time for which a server is tried alone, before the next one is tried too.
const HEAD_START: Duration = Duration::from_millis(100);

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// How often a member tries to return to the server on its own host, which no partition can separate from it.
const RETURN_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(super) struct Session {
    pub client: Client,
    pub server: String,
    /// The one of the addresses of `server` that has the session.
    address: SocketAddr,
    /// The timeout that was asked for, if the session serves as a lease.
    pub ttl: Option<Duration>,
}

impl Session {
    pub(super) fn id(&self) -> i64 {
        self.client.session_id().0
    }

    /// Returns when the server has all writes that were committed before this call. `sync` cannot promise that, because a deposed
    /// leader answers it alone. A transaction passes through a quorum even if it writes nothing or fails.
    pub(super) async fn catch_up(&self) -> Result<(), Error> {
        let mut transaction = self.client.new_multi_writer();
        transaction.add_check_version("/", -1)?;
        match transaction.commit().await {
            Ok(_) | Err(MultiWriteError::OperationFailed { .. }) => Ok(()),
            Err(MultiWriteError::RequestFailed { source }) => Err(source),
        }
    }
}

/// The session, or why there is none; `None` during an attempt that follows no failure.
type State = Option<Result<Session, StoreError>>;

/// A handle to the current session. Clones share it, and it ends with the last of them.
#[derive(Clone, Debug)]
pub(super) struct Sessions {
    pub servers: Arc<Servers>,
    /// It is set by the first request, because a client may be created outside an async runtime.
    state: Arc<OnceLock<watch::Receiver<State>>>,
    ttl: watch::Sender<Option<Duration>>,
    suspicion: Arc<Notify>,
}

impl Sessions {
    pub(super) fn new(servers: Arc<Servers>) -> Sessions {
        Sessions { servers, state: Arc::default(), ttl: watch::Sender::default(), suspicion: Arc::default() }
    }

    fn state(&self) -> watch::Receiver<State> {
        let start = || {
            let (state, receiver) = watch::channel(None);
            let mut order = self.servers.store.endpoints.clone();
            let local = machine::sort_local_first(&mut order).then(|| order[0].clone());
            let servers = self.servers.clone();
            let ttl = self.ttl.subscribe();
            let suspicion = self.suspicion.clone();
            let keeper = Keeper { servers, order, local, state: state.clone(), ttl, suspicion };
            tokio::spawn(async move {
                tokio::select! {
                    () = keeper.run() => {}
                    () = state.closed() => {}
                }
            });
            receiver
        };
        self.state.get_or_init(start).clone()
    }

    /// The server in use, or else all of them.
    pub(super) fn endpoint(&self) -> String {
        let current = self.state.get().and_then(|state| state.borrow().clone()?.ok());
        current.map_or_else(|| self.servers.store.endpoints.join(","), |session| session.server)
    }

    /// Makes the session a lease with this `ttl`.
    pub(crate) fn set_ttl(&self, ttl: Duration) {
        self.ttl.send_if_modified(|current| current.replace(ttl) != Some(ttl));
    }

    pub(super) async fn current(&self) -> Result<Session, StoreError> {
        let mut state = self.state();
        let ended = || StoreError::new("the connection to ZooKeeper has been closed".to_owned(), false);
        state
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|state| state.clone())
            .unwrap_or_else(|| Err(ended()))
    }

    /// Returns when `session` is no longer the current one.
    pub(super) async fn replaced(&self, session: &Session) {
        let is_current = |state: &State| matches!(state, Some(Ok(current)) if current.id() == session.id());
        let _ = self.state().wait_for(|state| !is_current(state)).await;
    }

    /// Waits for a request on `session`, unless another server turns out to answer first.
    pub(super) async fn supervise<T>(
        &self,
        session: &Session,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let abandoned = async {
            sleep(SLOW_REQUEST).await;
            self.suspicion.notify_one();
            self.replaced(session).await;
        };
        tokio::select! {
            biased;
            result = request => result,
            () = abandoned => Err(Error::ConnectionLoss),
        }
    }
}

/// The task that opens the sessions.
struct Keeper {
    servers: Arc<Servers>,
    /// The servers, in the order of preference.
    order: Vec<String>,
    /// The server on this host.
    local: Option<String>,
    state: watch::Sender<State>,
    ttl: watch::Receiver<Option<Duration>>,
    suspicion: Arc<Notify>,
}

impl Keeper {
    async fn run(self) {
        loop {
            let mut session =
                self.open(|_| true, None, |error| drop(self.state.send_replace(Some(Err(error))))).await;
            loop {
                tracing::debug!(server = session.server, "opened a ZooKeeper session");
                self.state.send_replace(Some(Ok(session.clone())));
                let Some(next) = self.successor(&session).await else { break };
                session = next;
            }
            self.state.send_replace(None);
        }
    }

    /// Tries the addresses of the `eligible` servers, except `avoided`, until one opens a session. A failure is reported once each of
    /// them has failed.
    async fn open(
        &self,
        eligible: impl Fn(&String) -> bool,
        avoided: Option<SocketAddr>,
        report: impl Fn(StoreError),
    ) -> Session {
        let servers: Vec<_> = self.order.iter().filter(|server| eligible(server)).collect();
        let failures = Mutex::new(BTreeSet::new());
        let on_failure = |name: &Address, address, error| {
            let mut failures = failures.lock().unwrap_or_else(PoisonError::into_inner);
            failures.insert((name.clone(), address));
            let has_failed = |name: Address| match &primacy_net::known(&name.host, name.port)[..] {
                [] => failures.contains(&(name, None)),
                all => all.iter().all(|address| failures.contains(&(name.clone(), Some(*address)))),
            };
            if servers.iter().map(|server| parse(server)).all(has_failed) {
                report(error);
            }
        };
        let mut attempts = FuturesUnordered::new();
        let mut delay = Duration::ZERO;
        for server in &servers {
            let name = parse(server);
            // DNS may have failed by the time this server is needed.
            primacy_net::refresh(&name.host);
            attempts.push(self.open_at(server, delay, avoided, &on_failure));
            if avoided.is_none_or(|avoided| primacy_net::known(&name.host, name.port) != [avoided]) {
                delay += HEAD_START;
            }
        }
        let Some(session) = attempts.next().await else { return pending().await };
        session
    }

    /// Each address is retried on its own, so that a silent one does not delay the others.
    async fn open_at(
        &self,
        server: &str,
        delay: Duration,
        avoided: Option<SocketAddr>,
        on_failure: &impl Fn(&Address, Option<SocketAddr>, StoreError),
    ) -> Session {
        let name = &parse(server);
        let attempt = |address| async move {
            while Some(address) != avoided
                && primacy_net::resolve(&name.host, name.port).await?.contains(&address)
            {
                let ttl = *self.ttl.borrow();
                match self.servers.connect(server, address, ttl).await {
                    Ok(client) => return Ok(Session { client, server: server.to_owned(), address, ttl }),
                    Err(error) => on_failure(name, Some(address), error),
                }
                sleep(RETRY_DELAY).await;
            }
            Err(io::Error::other("its address has changed"))
        };
        sleep(delay).await;
        loop {
            match primacy_net::race(&name.host, name.port, attempt).await {
                Ok(session) => return session,
                Err(error) => {
                    on_failure(name, None, StoreError::new(format!("ZooKeeper at {server}: {error}"), false))
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns a session that is better than `current`, or `None` when that has lost its connection.
    async fn successor(&self, current: &Session) -> Option<Session> {
        let mut connection = current.client.state_watcher();
        let lost = async {
            while connection.state() == SessionState::SyncConnected {
                connection.changed().await;
            }
        };
        let retimed = async {
            // The sender lives as long as any client.
            let _ = self.ttl.clone().wait_for(|ttl| *ttl != current.ttl).await;
            self.open(|_| true, None, drop).await
        };
        let faster = async {
            loop {
                self.suspicion.notified().await;
                tokio::select! {
                    biased;
                    Ok(()) = current.catch_up() => {}
                    other = self.open(|_| true, Some(current.address), drop) => return other,
                }
            }
        };
        let local = async {
            sleep(RETURN_INTERVAL).await;
            self.open(|server| Some(server) == self.local.as_ref() && *server != current.server, None, drop)
                .await
        };
        tokio::select! {
            () = lost => None,
            session = retimed => Some(session),
            session = faster => Some(session),
            session = local => Some(session),
        }
    }
}
