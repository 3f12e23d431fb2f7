//! The client: which member is used, for how long, and when to move on.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::connect::Resolver;
use crate::connection::Connection;
use crate::login::{Badge, Link, Login};
use crate::timeouts::Timeouts;
use crate::{Config, ConfigError, Endpoint, Error, identity};

/// The pause after all endpoints in turn have failed, so that refused connections don't become a busy loop.
const PAUSE_AFTER_ROUND: Duration = Duration::from_millis(50);

/// A client of one etcd cluster. Clones share the connection.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<Shared>,
    /// Whether a deadline also ends a try that has begun.
    strict: bool,
}

#[derive(Debug)]
struct Shared {
    config: Config,
    endpoints: Vec<Endpoint>,
    /// These, and after them the members that were discovered.
    round: Mutex<Vec<(Endpoint, Resolver)>>,
    login: Login,
    /// The cluster that this client has settled on.
    cluster: OnceCell<u64>,
    /// Complaints about clusters: each is made once.
    told: Mutex<BTreeSet<String>>,
    current: Mutex<Current>,
    /// Of an adaptive client.
    timeouts: Option<Mutex<Timeouts>>,
}

#[derive(Debug)]
struct Current {
    /// Index into the round.
    index: usize,
    connection: Arc<Connection>,
}

impl Client {
    /// A client of these endpoints. Nothing is connected before the first call.
    ///
    /// # Errors
    /// If there is no endpoint, one can't be used, or the time for a try is zero.
    pub fn new(config: Config) -> Result<Client, ConfigError> {
        Client::build(config, None)
    }

    /// A client that also works if the whole cluster answers more slowly than [`Config::try_timeout`]. Connecting and each request
    /// have timeouts of their own, which grow while the cluster is slow. A deadline only keeps further tries from starting.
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

    /// How long a member may take to answer a read at present.
    pub fn request_timeout(&self) -> Duration {
        self.timeouts()
            .map_or(self.shared.config.try_timeout, |timeouts| timeouts.request(Instant::now(), true))
    }

    fn build(config: Config, timeouts: Option<Mutex<Timeouts>>) -> Result<Client, ConfigError> {
        let endpoints = config.parse_endpoints()?;
        let all = endpoints.iter().chain(config.others.iter().flatten());
        let round: Vec<_> = all.map(|endpoint| (endpoint.clone(), Resolver::default())).collect();
        let connection = Connection::new(endpoints[0].clone(), round[0].1.clone(), config.tls.clone());
        Ok(Client {
            strict: timeouts.is_none(),
            shared: Arc::new(Shared {
                timeouts,
                endpoints,
                round: Mutex::new(round),
                login: Login::new(config.user.clone()),
                config,
                cluster: OnceCell::new(),
                told: Mutex::default(),
                current: Mutex::new(Current { index: 0, connection: Arc::new(connection) }),
            }),
        })
    }

    /// What another client is made from that is to know all that this one has found out.
    pub fn config(&self) -> Config {
        let Shared { config, endpoints, cluster, .. } = &*self.shared;
        let found = self.round()[endpoints.len()..].iter().map(|(endpoint, _)| endpoint.clone()).collect();
        let others = config.others.is_some().then_some(found);
        Config { others, cluster: cluster.get().copied().or(config.cluster), ..config.clone() }
    }

    /// Asks the cluster for its members, and from then on goes round over those that answer, too. Nothing is added if as many endpoints are named
    /// as it has members: they may be the same ones by other names. One try for each.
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
        let said: Vec<_> = urls.filter_map(|url| config.endpoint(url).ok()).collect();
        self.round().retain(|(endpoint, _)| endpoints.contains(endpoint) || said.contains(endpoint));
        for endpoint in said {
            let is_new = self.round().iter().all(|(known, _)| *known != endpoint);
            // One behind a firewall would cost a try in each round.
            if is_new && self.cluster_at(&endpoint, deadline).await == Ok(cluster) {
                self.round().push((endpoint, Resolver::default()));
            }
        }
        Ok(())
    }

    /// The endpoints that were named, in the order in which they are tried.
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.shared.endpoints
    }

    /// The endpoint the next call will use.
    pub fn current_endpoint(&self) -> Endpoint {
        self.current().connection.endpoint().clone()
    }

    /// Leaves the current endpoint for the next one and ends its watches. For when the caller knows better
    /// than the client that a member is of no use, e.g. because its watch has gone silent.
    pub fn rotate(&self, reason: &str) {
        let connection = self.current().connection.clone();
        self.retire(&connection, reason);
    }

    /// One try of `call` on the current endpoint.
    pub(crate) async fn once<T, F>(&self, deadline: Instant, call: impl Fn(Link) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let connection = self.current().connection.clone();
        self.once_over(&connection, deadline, call).await
    }

    /// One try of `call` over `connection`, which is retired unless the answer is definitive.
    pub(crate) async fn once_over<T, F>(
        &self,
        connection: &Arc<Connection>,
        deadline: Instant,
        call: impl Fn(Link) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Status>>,
    {
        self.attempt(connection, deadline, false, call).await
    }

    async fn attempt<T, F>(
        &self,
        connection: &Arc<Connection>,
        deadline: Instant,
        repeatable: bool,
        call: impl Fn(Link) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let (end, fixed) = (self.try_end(deadline)?, self.shared.config.try_timeout);
        // The timeout of each step is chosen when it starts: the step before may have shown that the cluster is slow.
        let handshake = || self.timeouts().map_or(fixed, |timeouts| timeouts.handshake(Instant::now()));
        let request =
            || self.timeouts().map_or(fixed, |timeouts| timeouts.request(Instant::now(), repeatable));
        let first_contact = self.timeouts().map_or(fixed, |timeouts| timeouts.long_handshake());
        let settled = self.step(connection, end, first_contact, |end| self.settled(end)).await?;
        self.step(connection, end, handshake(), |end| self.check(connection, settled, end)).await?;
        let sent = Instant::now();
        let answer =
            self.step(connection, end, request(), |end| self.try_over(connection, end, call)).await?;
        self.note_answer(sent);
        Ok(answer)
    }

    /// One step of a try. A failure retires the connection, unless the caller's deadline left the member too little time.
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
        let (in_use, endpoints) = (Arc::ptr_eq(&self.connection(), connection), self.round().len());
        if let Some(mut timeouts) = self.timeouts().filter(|_| in_use && Instant::now() >= end) {
            if end < started + timeout * 3 / 4 {
                return result;
            }
            timeouts.note_timeout(Instant::now(), endpoints);
        }
        self.retire(connection, &error.to_string());
        result
    }

    fn note_answer(&self, sent: Instant) {
        if let Some(mut timeouts) = self.timeouts() {
            timeouts.note_answer(Instant::now(), sent.elapsed());
        }
    }

    /// One try of `call` over `connection` that ends at `end`. If etcd doesn't know its token any more there is a new one,
    /// and nothing has happened so far.
    pub(crate) async fn try_over<T, F>(
        &self,
        connection: &Connection,
        end: Instant,
        call: impl Fn(Link) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let badge = self.badge(connection, end, None).await?;
        let result = connection.ask(end, call(badge.on(connection.channel()))).await;
        match result {
            Err(error) if self.shared.login.is_over(&error) => {
                let badge = self.badge(connection, end, Some(&badge)).await?;
                connection.ask(end, call(badge.on(connection.channel()))).await
            }
            result => result,
        }
    }

    /// What the requests carry. To get it nothing is changed.
    async fn badge(
        &self,
        connection: &Connection,
        end: Instant,
        over: Option<&Badge>,
    ) -> Result<Badge, Error> {
        match timeout_at(end, self.shared.login.badge(connection.channel(), over)).await {
            Ok(Ok(badge)) => Ok(badge),
            Ok(Err(status)) => {
                let endpoint = connection.endpoint();
                match Error::from_status(endpoint.clone(), status) {
                    Error::Refused { message, .. } => Err(self.complain(endpoint, message)),
                    error => Err(error.before_anything_was_sent()),
                }
            }
            Err(_) => {
                let reason = "the password wasn't checked in time".to_owned();
                Err(Error::NotSent { endpoint: connection.endpoint().clone(), reason })
            }
        }
    }

    /// Tries of `call`, over all endpoints in turn, until one has a definitive answer or the deadline passes.
    /// Only for what changes nothing. The error is that of the last try.
    pub(crate) async fn repeatedly<T, F>(
        &self,
        deadline: Instant,
        call: impl Fn(Link) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut tries = 0;
        loop {
            let result = self.attempt(&self.connection(), deadline, true, &call).await;
            tries += 1;
            let pause = pause_after(tries, self.round().len());
            match result {
                Err(error) if error.is_retriable() && Instant::now() + pause < deadline => {
                    tokio::time::sleep(pause).await;
                }
                result => return result,
            }
        }
    }

    pub(crate) fn connection(&self) -> Arc<Connection> {
        self.current().connection.clone()
    }

    /// Moves on to the next endpoint, unless this connection was retired before.
    pub(crate) fn retire(&self, connection: &Arc<Connection>, reason: &str) {
        let mut current = self.current();
        if Arc::ptr_eq(&current.connection, connection) {
            current.index = (current.index + 1) % self.round().len();
            current.connection = Arc::new(self.connection_to(current.index));
            tracing::debug!(left = %connection.endpoint(), next = %current.connection.endpoint(), reason, "rotated");
        }
        drop(current);
        connection.retire(reason.to_owned());
    }

    /// A connection to the first endpoint, unless that is the one in use.
    pub(crate) fn home(&self) -> Option<Arc<Connection>> {
        (self.current().index != 0).then(|| Arc::new(self.connection_to(0)))
    }

    /// Uses this connection to the first endpoint from now on.
    pub(crate) fn move_to(&self, home: Arc<Connection>) {
        let before = std::mem::replace(&mut *self.current(), Current { index: 0, connection: home });
        before.connection.retire("the first endpoint is back".to_owned());
    }

    /// The id of the cluster that this client uses, from now on and for life. The first call, of this kind or any
    /// other, settles it by asking all endpoints. One try, which may use half of its time for that.
    ///
    /// # Errors
    /// [`Error::NotSent`] if none answers, or if they don't belong to one cluster. See [`Config::cluster`].
    pub async fn cluster(&self, deadline: Instant) -> Result<u64, Error> {
        self.settled(self.try_end(deadline)?).await
    }

    /// The id of the cluster that one endpoint belongs to, over a connection of its own. One try.
    ///
    /// # Errors
    /// [`Error::NotSent`] if it doesn't answer.
    pub async fn cluster_at(&self, endpoint: &Endpoint, deadline: Instant) -> Result<u64, Error> {
        self.aside(endpoint).cluster(&self.shared.login, self.try_end(deadline)?).await
    }

    /// Makes sure that `connection` leads to the cluster in use, before anything is sent over it.
    async fn check(&self, connection: &Connection, settled: u64, end: Instant) -> Result<(), Error> {
        let found = connection.cluster(&self.shared.login, end).await?;
        if found == settled {
            return self.badge(connection, end, None).await.map(drop);
        }
        let reason = identity::stranger(connection.endpoint(), found, settled);
        Err(self.complain(connection.endpoint(), reason))
    }

    async fn settled(&self, end: Instant) -> Result<u64, Error> {
        let settling = self.shared.cluster.get_or_try_init(|| self.settle(end));
        match timeout_at(end, settling).await {
            Ok(settled) => settled.copied(),
            Err(_) => {
                let reason = "no endpoint has answered in time".to_owned();
                Err(Error::NotSent { endpoint: self.current_endpoint(), reason })
            }
        }
    }

    /// Settles on a cluster, as far as the endpoints that answer say which one it is. A silent one must not use up the
    /// time of the request that waits for this.
    async fn settle(&self, end: Instant) -> Result<u64, Error> {
        let mut said = self.ask_all_endpoints(end).await;
        said.sort_by_key(|(index, _)| *index);
        let (mut answers, mut failed) = (Vec::new(), None);
        for (index, result) in said {
            match result {
                Ok(id) => answers.push((self.endpoints()[index].clone(), id)),
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        let (earlier, count) = (self.shared.config.cluster, self.endpoints().len());
        if let (true, Some(error)) = (answers.is_empty(), failed) {
            // Members that were discovered have no say in which cluster is meant, but they may answer for the one that they are of.
            return earlier.filter(|_| self.round().len() > count).ok_or(error);
        }
        let id = identity::settle(earlier, count, &answers)
            .map_err(|reason| self.complain(&self.current_endpoint(), reason))?;
        if let Some(earlier) = earlier.filter(|earlier| *earlier != id) {
            tracing::warn!("etcd is another cluster than before: {id:x} in place of {earlier:x}");
        }
        Ok(id)
    }

    /// The cluster ID of each endpoint, by index. After the first answer the others get as long again, or half a try.
    async fn ask_all_endpoints(&self, end: Instant) -> Vec<(usize, Result<u64, Error>)> {
        let started = Instant::now();
        let available = end.saturating_duration_since(started);
        let mut asked = JoinSet::new();
        for index in 0..self.endpoints().len() {
            // Using the current connection saves a handshake.
            let current =
                Some(self.connection()).filter(|current| *current.endpoint() == self.endpoints()[index]);
            let (connection, client) =
                (current.unwrap_or_else(|| Arc::new(self.connection_to(index))), self.clone());
            let end =
                started + if self.shared.timeouts.is_some() { available * 9 / 10 } else { available / 2 };
            asked.spawn(async move { (index, connection.cluster(&client.shared.login, end).await) });
        }
        let (mut said, mut cutoff) = (Vec::new(), None);
        while let Ok(Some(Ok((index, result)))) = timeout_at(cutoff.unwrap_or(end), asked.join_next()).await {
            if result.is_ok() && cutoff.is_none() {
                self.note_answer(started);
                cutoff = Some(started + (started.elapsed() * 2).max(self.shared.config.try_timeout / 2));
            }
            said.push((index, result));
        }
        said
    }

    /// An endpoint can't be used for a reason that only a person can mend.
    fn complain(&self, endpoint: &Endpoint, reason: String) -> Error {
        let mut told = self.shared.told.lock().unwrap_or_else(PoisonError::into_inner);
        if told.insert(reason.clone()) {
            tracing::error!("etcd: {reason}");
        }
        Error::NotSent { endpoint: endpoint.clone(), reason }
    }

    /// A new connection to the endpoint of this index.
    fn connection_to(&self, index: usize) -> Connection {
        let round = self.round();
        let (endpoint, resolver) = round[index % round.len()].clone();
        Connection::new(endpoint, resolver, self.shared.config.tls.clone())
    }

    /// A connection of its own to a member.
    pub(crate) fn aside(&self, endpoint: &Endpoint) -> Connection {
        match self.endpoints().iter().position(|known| known == endpoint) {
            Some(index) => self.connection_to(index),
            None => Connection::new(endpoint.clone(), Resolver::default(), self.shared.config.tls.clone()),
        }
    }

    /// When a try that starts now must end.
    pub(crate) fn try_end(&self, deadline: Instant) -> Result<Instant, Error> {
        let now = Instant::now();
        if deadline <= now {
            let reason = "the deadline had passed".to_owned();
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

    fn round(&self) -> MutexGuard<'_, Vec<(Endpoint, Resolver)>> {
        self.shared.round.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.shared.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn pause_after(tries: usize, endpoints: usize) -> Duration {
    match tries % endpoints {
        0 => PAUSE_AFTER_ROUND,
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
        // Built, never run: the compiler checks.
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
