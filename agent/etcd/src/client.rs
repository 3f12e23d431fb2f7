//! The client: endpoint selection, timeouts and rotation.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

mod call;
mod overdue;

use self::call::{BoxFuture, Call, Response, erase, restore};
use crate::connection::Connection;
use crate::login::{Link, Login, Token};
use crate::timeouts::Timeouts;
use crate::{Config, ConfigError, Endpoint, Error, identity};

/// The delay after all endpoints have failed in turn, which keeps refused connections from causing a busy
/// loop.
const DELAY_AFTER_ROTATION: Duration = Duration::from_millis(50);

/// The delay before a dropped proposal is sent again. A handover of the leadership takes a few round trips.
const DELAY_AFTER_DROP: Duration = Duration::from_millis(20);

/// A client of one etcd cluster. Clones share the connection.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<Shared>,
    /// Whether the caller's deadline also aborts an attempt in progress.
    strict: bool,
}

#[derive(Debug)]
struct Shared {
    config: Config,
    endpoints: Vec<Endpoint>,
    /// The rotation order: the configured endpoints, followed by discovered members.
    rotation: Mutex<Vec<Endpoint>>,
    login: Login,
    /// The ID of the etcd cluster that this client is pinned to.
    cluster: OnceCell<u64>,
    /// The configuration errors that have been logged, so that each is logged only once a minute.
    logged: Mutex<BTreeMap<String, Instant>>,
    current: Mutex<Current>,
    /// The adaptive timeouts; `None` for a client with a fixed timeout.
    timeouts: Option<Mutex<Timeouts>>,
}

#[derive(Debug)]
struct Current {
    /// The index of the current endpoint in `Shared::rotation`.
    index: usize,
    connection: Arc<Connection>,
}

impl Client {
    /// Creates a client with a fixed timeout. It connects on the first call.
    ///
    /// # Errors
    /// Fails if there is no endpoint, an endpoint is invalid, or [`Config::try_timeout`] is zero.
    pub fn new(config: Config) -> Result<Client, ConfigError> {
        Client::build(config, None)
    }

    /// Creates a client that keeps working when the whole cluster is slower than [`Config::try_timeout`].
    ///
    /// Connecting and each request have their own timeouts, which grow while the cluster is slow. A deadline
    /// prevents further attempts, but does not abort one in progress.
    ///
    /// # Errors
    /// As for [`Client::new`].
    pub fn adaptive(config: Config) -> Result<Client, ConfigError> {
        let timeouts = Timeouts::new(config.try_timeout, Instant::now());
        Client::build(config, Some(Mutex::new(timeouts)))
    }

    /// Sets how far the request timeout of an adaptive client and its clones may grow. The default is 7 s.
    pub fn limit_timeout(&self, limit: Duration) {
        if let Some(mut timeouts) = self.timeouts() {
            timeouts.limit = Some(limit);
        }
    }

    /// A clone whose calls always return by their deadline.
    #[must_use]
    pub fn strict(&self) -> Client {
        Client { strict: true, ..self.clone() }
    }

    /// The current timeout for a read.
    pub fn request_timeout(&self) -> Duration {
        self.timeouts()
            .map_or(self.shared.config.try_timeout, |timeouts| timeouts.request(Instant::now(), true))
    }

    fn build(config: Config, timeouts: Option<Mutex<Timeouts>>) -> Result<Client, ConfigError> {
        let endpoints = config.parse_endpoints()?;
        let all = endpoints.iter().chain(config.others.iter().flatten());
        let rotation: Vec<_> = all.cloned().collect();
        let connection = Connection::new(endpoints[0].clone(), config.tls.clone());
        Ok(Client {
            strict: timeouts.is_none(),
            shared: Arc::new(Shared {
                timeouts,
                endpoints,
                rotation: Mutex::new(rotation),
                login: Login::new(config.user.clone()),
                config,
                cluster: OnceCell::new(),
                logged: Mutex::default(),
                current: Mutex::new(Current { index: 0, connection: Arc::new(connection) }),
            }),
        })
    }

    /// A configuration for a new client that includes this client's cluster ID and discovered members.
    pub fn config(&self) -> Config {
        let Shared { config, endpoints, cluster, .. } = &*self.shared;
        let found = self.rotation()[endpoints.len()..].to_vec();
        let others = config.others.is_some().then_some(found);
        Config { others, cluster: cluster.get().copied().or(config.cluster), ..config.clone() }
    }

    /// Fetches the member list and adds the reachable members to the rotation, with one attempt each.
    ///
    /// Nothing is added if at least as many endpoints are configured as the cluster has members, because
    /// those may be the same members under other names.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn discover(&self, deadline: Instant) -> Result<(), Error> {
        let Shared { config, endpoints, .. } = &*self.shared;
        if config.others.is_none() {
            return Ok(());
        }
        let mut members = self.member_list(deadline).await?;
        members.retain(|member| !member.is_learner);
        let cluster = self.cluster(deadline).await?;
        let urls =
            members.iter().flat_map(|member| &member.client_urls).filter(|_| members.len() > endpoints.len());
        let advertised: Vec<_> = urls.filter_map(|url| config.endpoint(url).ok()).collect();
        self.rotation().retain(|endpoint| endpoints.contains(endpoint) || advertised.contains(endpoint));
        for endpoint in advertised {
            let is_new = !self.rotation().contains(&endpoint);
            // Skip unreachable members: one behind a firewall would waste an attempt in every rotation.
            if is_new && self.cluster_at(&endpoint, deadline).await == Ok(cluster) {
                self.rotation().push(endpoint);
            }
        }
        Ok(())
    }

    /// Replaces the discovered members, for a caller that knows the cluster's member list.
    pub fn set_others(&self, others: &[Endpoint]) {
        let configured = &self.shared.endpoints;
        let mut rotation = self.rotation();
        rotation.retain(|endpoint| configured.contains(endpoint) || others.contains(endpoint));
        for endpoint in others {
            if !rotation.contains(endpoint) {
                // DNS may have failed by the time this member is needed.
                primacy_net::refresh(endpoint.host());
                rotation.push(endpoint.clone());
            }
        }
    }

    /// The configured endpoints, in rotation order.
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.shared.endpoints
    }

    /// The endpoint the next call will use.
    pub fn current_endpoint(&self) -> Endpoint {
        self.current().connection.endpoint().clone()
    }

    /// Switches to the next endpoint and ends the watches on the current one.
    ///
    /// Use this when the caller has evidence that the member has failed, such as a watch that has gone
    /// silent.
    pub fn rotate(&self, reason: &str) {
        let connection = self.current().connection.clone();
        self.retire(&connection, reason);
    }

    /// Attempts `call` once on the current endpoint.
    pub(crate) async fn once<T, F>(
        &self,
        deadline: Instant,
        call: impl Fn(Link) -> F + Send + Sync,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Status>> + Send,
    {
        let connection = self.settled_connection(deadline).await;
        self.once_over(&connection, deadline, call).await
    }

    /// Attempts `call` once over `connection`, and retires the connection unless the response is definitive.
    pub(crate) async fn once_over<T, F>(
        &self,
        connection: &Arc<Connection>,
        deadline: Instant,
        call: impl Fn(Link) -> F + Send + Sync,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Status>> + Send,
    {
        self.attempt(connection, deadline, false, &erase(call)).await.map(restore)
    }

    /// The box keeps other crates from compiling the attempt again.
    fn attempt<'a>(
        &'a self,
        connection: &'a Arc<Connection>,
        deadline: Instant,
        repeatable: bool,
        call: &'a Call<'_>,
    ) -> BoxFuture<'a, Result<Response, Error>> {
        Box::pin(self.run_attempt(connection, deadline, repeatable, call))
    }

    async fn run_attempt(
        &self,
        connection: &Arc<Connection>,
        deadline: Instant,
        repeatable: bool,
        call: &Call<'_>,
    ) -> Result<Response, Error> {
        let end = self.attempt_deadline(deadline)?;
        let fixed = self.shared.config.try_timeout;
        // Each step's timeout is chosen when the step starts, because the previous step may have shown that
        // the cluster is slow.
        let handshake = || self.timeouts().map_or(fixed, |timeouts| timeouts.handshake(Instant::now()));
        let request =
            || self.timeouts().map_or(fixed, |timeouts| timeouts.request(Instant::now(), repeatable));
        let first_contact = self.timeouts().map_or(fixed, |timeouts| timeouts.long_handshake());
        let pinned = self.step(connection, end, first_contact, |end| self.pinned(end)).await?;
        let checked =
            self.patient_step(connection, end, handshake(), |end| self.check(connection, pinned, end));
        checked.await.map_err(|error| if error.may_be_applied() { error.into_not_sent() } else { error })?;
        let sent = Instant::now();
        let response =
            self.patient_step(connection, end, request(), |end| self.send(connection, end, call)).await?;
        self.record_response(sent);
        Ok(response)
    }

    /// Runs one step of an attempt. A failure retires the connection, unless the caller's deadline left the
    /// member too little time.
    async fn step<T, F>(
        &self,
        connection: &Arc<Connection>,
        deadline: Instant,
        timeout: Duration,
        work: impl FnOnce(Instant) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let started = Instant::now();
        let end = if self.strict { deadline.min(started + timeout) } else { started + timeout };
        let result = work(end).await;
        let Some(error) = result.as_ref().err().filter(|error| error.is_retriable()) else { return result };
        let in_use = Arc::ptr_eq(&self.connection(), connection);
        let endpoints = self.rotation().len();
        if let Some(mut timeouts) = self.timeouts().filter(|_| in_use && Instant::now() >= end) {
            if end < started + timeout * 3 / 4 {
                return result;
            }
            timeouts.record_timeout(Instant::now(), endpoints);
        }
        self.retire(connection, &error.to_string());
        result
    }

    fn record_response(&self, sent: Instant) {
        if let Some(mut timeouts) = self.timeouts() {
            timeouts.record_response(Instant::now(), sent.elapsed());
        }
    }

    /// Sends `call` over `connection`, giving up at `end`.
    ///
    /// If etcd rejects the auth token, the request was not applied, so it is sent again with a new token. A dropped
    /// proposal is also sent again, to the same member: the others would forward it to the leader, which drops it
    /// without a response.
    pub(crate) async fn send_authenticated<T, F>(
        &self,
        connection: &Connection,
        end: Instant,
        call: impl Fn(Link) -> F + Send + Sync,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Status>> + Send,
    {
        self.send(connection, end, &erase(call)).await.map(restore)
    }

    async fn send(&self, connection: &Connection, end: Instant, call: &Call<'_>) -> Result<Response, Error> {
        let mut token = self.token(connection, end, None).await?;
        let mut is_renewed = false;
        loop {
            match connection.send(end, call(token.on(connection.channel()))).await {
                Err(error) if !is_renewed && self.shared.login.needs_new_token(&error) => {
                    token = self.token(connection, end, Some(&token)).await?;
                    is_renewed = true;
                }
                Err(error) if error.is_dropped_proposal() && Instant::now() + DELAY_AFTER_DROP < end => {
                    tokio::time::sleep(DELAY_AFTER_DROP).await;
                }
                result => return result,
            }
        }
    }

    /// The auth token for requests, logging in if there is none or it equals `expired`. Any error means that the
    /// request was not sent.
    async fn token(
        &self,
        connection: &Connection,
        end: Instant,
        expired: Option<&Token>,
    ) -> Result<Token, Error> {
        let token = self.shared.login.token(connection.endpoint(), connection.channel(), expired);
        match timeout_at(end, token).await {
            Ok(Ok(token)) => Ok(token),
            Ok(Err(status)) => {
                let endpoint = connection.endpoint();
                match Error::from_status(endpoint.clone(), status) {
                    Error::Refused { message, .. } => Err(self.report_once(endpoint, message)),
                    error => Err(error.into_not_sent()),
                }
            }
            Err(_) => {
                let reason = "authentication timed out".to_owned();
                Err(Error::NotSent { endpoint: connection.endpoint().clone(), reason })
            }
        }
    }

    /// Attempts `call` on each endpoint in turn until it gets a definitive response or the deadline passes.
    ///
    /// Use this only for read-only requests. The error is that of the last attempt.
    pub(crate) async fn with_retries<T, F>(
        &self,
        deadline: Instant,
        call: impl Fn(Link) -> F + Send + Sync,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Status>> + Send,
    {
        let call = erase(call);
        let mut tries = 0;
        loop {
            let result = self.attempt(&self.settled_connection(deadline).await, deadline, true, &call).await;
            tries += 1;
            let pause = pause_after(tries, self.rotation().len());
            match result {
                Err(error) if error.is_retriable() && Instant::now() + pause < deadline => {
                    tokio::time::sleep(pause).await;
                }
                result => return result.map(restore),
            }
        }
    }

    pub(crate) fn connection(&self) -> Arc<Connection> {
        self.current().connection.clone()
    }

    /// Switches to the next endpoint, unless `connection` has already been retired.
    pub(crate) fn retire(&self, connection: &Arc<Connection>, reason: &str) {
        self.leave(connection, None, reason);
    }

    /// Like [`retire`](Client::retire), but switches to `replacement` if there is one.
    fn leave(&self, connection: &Arc<Connection>, replacement: Option<Current>, reason: &str) {
        let mut current = self.current();
        if Arc::ptr_eq(&current.connection, connection) {
            connection.demote();
            let index = (current.index + 1) % self.rotation().len();
            *current = replacement
                .unwrap_or_else(|| Current { index, connection: Arc::new(self.connection_to(index)) });
            tracing::debug!(from = %connection.endpoint(), to = %current.connection.endpoint(), reason, "switching to the next etcd endpoint");
        }
        drop(current);
        connection.retire(reason.to_owned());
    }

    /// A new connection to `endpoint`; `None` if that endpoint is already in use, or is not in the rotation.
    pub(crate) fn other_connection(&self, endpoint: &Endpoint) -> Option<Arc<Connection>> {
        let is_other = self.current_endpoint() != *endpoint && self.rotation().contains(endpoint);
        is_other.then(|| Arc::new(self.separate_connection(endpoint)))
    }

    /// Makes `connection` the current connection.
    pub(crate) fn switch_to(&self, connection: Arc<Connection>) {
        let index =
            self.rotation().iter().position(|endpoint| endpoint == connection.endpoint()).unwrap_or(0);
        let before = std::mem::replace(&mut *self.current(), Current { index, connection });
        before.connection.retire("returning to the preferred endpoint".to_owned());
    }

    /// The ID of the etcd cluster that this client is pinned to for its lifetime.
    ///
    /// The client's first request of any kind determines the ID by querying all endpoints, which may take
    /// half of that attempt's time. Makes one attempt.
    ///
    /// # Errors
    /// [`Error::NotSent`] if no endpoint responds, or if the endpoints belong to different clusters. See
    /// [`Config::cluster`].
    pub async fn cluster(&self, deadline: Instant) -> Result<u64, Error> {
        self.pinned(self.attempt_deadline(deadline)?).await
    }

    /// The ID of the cluster that `endpoint` belongs to. Makes one attempt, over a separate connection.
    ///
    /// # Errors
    /// [`Error::NotSent`] if the endpoint does not respond.
    pub async fn cluster_at(&self, endpoint: &Endpoint, deadline: Instant) -> Result<u64, Error> {
        self.separate_connection(endpoint).cluster(&self.shared.login, self.attempt_deadline(deadline)?).await
    }

    /// Verifies that `connection` leads to the pinned cluster, before any request is sent over it.
    async fn check(&self, connection: &Connection, pinned: u64, end: Instant) -> Result<(), Error> {
        let found = connection.cluster(&self.shared.login, end).await?;
        if found == pinned {
            return self.token(connection, end, None).await.map(drop);
        }
        let reason = identity::wrong_cluster(connection.endpoint(), found, pinned);
        Err(self.report_once(connection.endpoint(), reason))
    }

    async fn pinned(&self, end: Instant) -> Result<u64, Error> {
        let settling = self.shared.cluster.get_or_try_init(|| self.choose_cluster(end));
        match timeout_at(end, settling).await {
            Ok(pinned) => pinned.copied(),
            Err(_) => {
                let endpoint = self.current_endpoint();
                let reason = primacy_net::dns_problem(endpoint.host())
                    .unwrap_or_else(|| "no endpoint responded in time".to_owned());
                Err(Error::NotSent { endpoint, reason })
            }
        }
    }

    /// Determines the cluster ID from the endpoints that respond. An unresponsive endpoint must not use up
    /// the time of the waiting request.
    async fn choose_cluster(&self, end: Instant) -> Result<u64, Error> {
        let mut results = self.query_all_endpoints(end).await;
        results.sort_by_key(|(index, _)| *index);
        let earlier = self.shared.config.cluster;
        let count = self.endpoints().len();
        let mut responses = Vec::new();
        let mut failed = None;
        for (index, result) in results {
            match result {
                Ok(id) if index < count => responses.push((self.endpoints()[index].clone(), id)),
                Ok(id) if earlier == Some(id) => return Ok(id),
                Ok(_) => {}
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        if let (true, Some(error)) = (responses.is_empty(), failed) {
            // Discovered members never determine the cluster ID, but they can serve requests for the one that
            // is already known.
            return earlier.filter(|_| self.rotation().len() > count).ok_or(error);
        }
        let id = identity::choose_cluster(earlier, count, &responses)
            .map_err(|reason| self.report_once(&self.current_endpoint(), reason))?;
        if let Some(earlier) = earlier.filter(|earlier| *earlier != id) {
            tracing::warn!(previous = %format_args!("{earlier:x}"), current = %format_args!("{id:x}"), "the etcd cluster ID has changed; etcd was probably recreated or restored");
        }
        Ok(id)
    }

    /// Queries the cluster ID of every configured endpoint, and returns the results with the endpoints'
    /// indexes. Discovered members are included if there is an earlier ID for them to confirm.
    ///
    /// Once one endpoint has responded, the others are awaited until twice its response time or half of
    /// `try_timeout` has elapsed since the start, whichever is longer.
    async fn query_all_endpoints(&self, end: Instant) -> Vec<(usize, Result<u64, Error>)> {
        let started = Instant::now();
        let available = end.saturating_duration_since(started);
        let mut queries = JoinSet::new();
        let mut endpoints = self.rotation().clone();
        if self.shared.config.cluster.is_none() {
            endpoints.truncate(self.endpoints().len());
        }
        for (index, endpoint) in endpoints.iter().enumerate() {
            // Using the current connection saves a handshake.
            let current = Some(self.connection()).filter(|current| current.endpoint() == endpoint);
            let connection = current.unwrap_or_else(|| Arc::new(self.connection_to(index)));
            let client = self.clone();
            let end =
                started + if self.shared.timeouts.is_some() { available * 9 / 10 } else { available / 2 };
            queries.spawn(async move { (index, connection.cluster(&client.shared.login, end).await) });
        }
        let mut results = Vec::new();
        let mut cutoff = None;
        while let Ok(Some(Ok((index, result)))) = timeout_at(cutoff.unwrap_or(end), queries.join_next()).await
        {
            if result.is_ok() && cutoff.is_none() {
                self.record_response(started);
                cutoff = Some(started + (started.elapsed() * 2).max(self.shared.config.try_timeout / 2));
            }
            results.push((index, result));
        }
        results
    }

    /// Logs, once a minute, a problem that needs an operator, and returns it as an error.
    fn report_once(&self, endpoint: &Endpoint, reason: String) -> Error {
        let mut logged = self.shared.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.get(&reason).is_none_or(|at| at.elapsed().as_secs() >= 60) {
            logged.insert(reason.clone(), Instant::now());
            tracing::error!("cannot use etcd: {reason}");
        }
        Error::NotSent { endpoint: endpoint.clone(), reason }
    }

    /// A new connection to the endpoint at this index of the rotation.
    fn connection_to(&self, index: usize) -> Connection {
        let rotation = self.rotation();
        self.separate_connection(&rotation[index % rotation.len()])
    }

    /// A new connection to `endpoint` that is independent of the rotation.
    pub(crate) fn separate_connection(&self, endpoint: &Endpoint) -> Connection {
        Connection::new(endpoint.clone(), self.shared.config.tls.clone())
    }

    /// The time at which an attempt that starts now must end.
    pub(crate) fn attempt_deadline(&self, deadline: Instant) -> Result<Instant, Error> {
        let now = Instant::now();
        if deadline <= now {
            let reason = "the deadline had already passed".to_owned();
            return Err(Error::NotSent { endpoint: self.current_endpoint(), reason });
        }
        Ok(match self.timeouts() {
            None => deadline.min(now + self.shared.config.try_timeout),
            Some(_) if self.strict => deadline,
            Some(timeouts) => now + timeouts.long_handshake(),
        })
    }

    fn timeouts(&self) -> Option<MutexGuard<'_, Timeouts>> {
        Some(self.shared.timeouts.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn rotation(&self) -> MutexGuard<'_, Vec<Endpoint>> {
        self.shared.rotation.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.shared.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn pause_after(tries: usize, endpoints: usize) -> Duration {
    match tries % endpoints {
        0 => DELAY_AFTER_ROTATION,
        _ => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LeaseId;

    #[test]
    fn calls_may_move_between_threads() {
        fn movable<T: Send>(_: T) {}
        let id = LeaseId::new(1).expect("not zero");
        let later = Instant::now() + Duration::from_secs(1);
        // The closure is never called; compiling it is the test.
        let _ = |client: Client| {
            movable(client.txn(vec![], vec![], vec![], later));
            movable(client.read("/a", later));
            movable(client.put("/a", "1", None, later));
            movable(client.lease_keepalive(id, later));
            movable(client.watch("/a", 0, later));
            movable(client.clone());
        };
    }
}
