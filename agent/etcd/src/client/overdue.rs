//! Keeps waiting for an overdue response, and meanwhile looks for a member that responds sooner.
//!
//! A timeout does not tell a failed member from a slow network or an overloaded host. Leaving the member in the second case would
//! discard the response, end the watches, and add handshakes to the load. The client therefore leaves it only once another connection
//! has completed its handshake first.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Client, Current};
use crate::connection::Connection;
use crate::{Cause, Error};

impl Client {
    /// Makes an adaptive client and its clones wait up to `patience` for an overdue response, while they look for another member.
    /// When one is found, a [strict](Client::strict) call that has used up the [timeout's limit](Client::limit_timeout) still waits until
    /// its deadline. Any other call gives up its attempt.
    pub fn await_late_responses(&self, patience: Duration) {
        if let Some(mut timeouts) = self.timeouts() {
            timeouts.patience = patience;
        }
    }

    /// Waits for `overdue`, such as the next notice of a silent watch, while looking for another member. Unless it completes first, the
    /// client changes its endpoint, which ends the watches.
    pub async fn rotate_unless<T>(&self, overdue: impl Future<Output = T>) -> T {
        let connection = self.connection();
        self.suspect(&connection);
        let result = overdue.await;
        connection.is_suspected.send_replace(false);
        result
    }

    fn patience(&self) -> Duration {
        self.timeouts().map_or(Duration::ZERO, |timeouts| timeouts.patience)
    }

    /// The current connection, once the client has decided whether to leave it.
    pub(crate) async fn settled_connection(&self, deadline: Instant) -> Arc<Connection> {
        let mut is_suspected = self.connection().is_suspected.subscribe();
        // At the deadline, the attempt reports the error.
        drop(timeout_at(deadline, is_suspected.wait_for(|is_suspected| !is_suspected)).await);
        self.connection()
    }

    /// Like [`step`](Client::step), but keeps waiting after `timeout`.
    pub(super) async fn patient_step<T, F>(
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
        let patience = self.patience();
        if patience <= timeout || !Arc::ptr_eq(&self.connection(), connection) {
            return self.step(connection, deadline, timeout, work).await;
        }
        let end = if self.strict { deadline.min(started + patience) } else { started + patience };
        // A deadline that leaves the member too little time is no evidence against it.
        let overdue =
            if end < started + timeout * 3 / 4 { started + timeout } else { end.min(started + timeout) };
        // A strict caller repeats its request only at the limit, so it must not wait for a member that is left before that.
        let keeps_waiting =
            self.strict && self.timeouts().is_some_and(|timeouts| timeouts.limit <= Some(timeout));
        let mut work = pin!(work(end));
        let result = match timeout_at(overdue, &mut work).await {
            Ok(Err(error)) if Instant::now() >= overdue => {
                self.suspect(connection);
                Err(error)
            }
            Ok(result) => result,
            Err(_) => {
                self.suspect(connection);
                tokio::select! {
                    biased;
                    result = work => result,
                    () = connection.retired(), if !keeps_waiting => {
                        Err(Error::Unknown { endpoint: connection.endpoint().clone(), cause: Cause::Timeout })
                    }
                }
            }
        };
        match &result {
            Err(error) if error.is_retriable() && Instant::now() < end => {
                self.retire(connection, &error.to_string())
            }
            Ok(_) if Instant::now() >= overdue => drop(connection.is_suspected.send_replace(false)),
            Ok(_) | Err(_) => {}
        }
        result
    }

    /// Starts looking for another member, unless that is under way or `connection` has been left.
    fn suspect(&self, connection: &Arc<Connection>) {
        if !Arc::ptr_eq(&self.connection(), connection) || connection.is_suspected.send_replace(true) {
            return;
        }
        connection.demote();
        let endpoints = self.rotation().len();
        if let Some(mut timeouts) = self.timeouts() {
            timeouts.record_timeout(Instant::now(), endpoints);
        }
        let client = self.clone();
        let connection = connection.clone();
        tokio::spawn(async move {
            let mut is_suspected = connection.is_suspected.subscribe();
            let found = tokio::select! {
                biased;
                _ = is_suspected.wait_for(|is_suspected| !is_suspected) => return,
                () = connection.retired() => None,
                found = client.find_member() => found,
            };
            client.leave(&connection, found, "a response is overdue");
            connection.is_suspected.send_replace(false);
        });
    }

    /// Connects to the next endpoints in turn, and to the current one last, without abandoning the earlier attempts.
    async fn find_member(&self) -> Option<Current> {
        let first = self.current().index + 1;
        let count = self.rotation().len();
        let end = Instant::now() + self.patience().max(self.request_timeout());
        let mut attempts = JoinSet::new();
        let mut indexes = (first..first + count).map(|index| index % count);
        loop {
            let has_started = indexes.next().map(|index| {
                let client = self.clone();
                let connection = Arc::new(self.connection_to(index));
                attempts.spawn(async move {
                    client.check(&connection, client.pinned(end).await?, end).await?;
                    Ok::<_, Error>(Current { index, connection })
                })
            });
            tokio::select! {
                attempt = attempts.join_next() => if let Ok(Ok(found)) = attempt? {
                    return Some(found);
                },
                () = sleep(self.shared.config.try_timeout), if has_started.is_some() => {}
            }
        }
    }
}
