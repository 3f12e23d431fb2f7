//! Runs SQL on the local server.

use crate::error::Error;
use crate::names::KNOWN_DATABASES;
use crate::setup::LiveSetup;
use crate::sql::pool::{Pool, TEMPLATE, Target};
use crate::sql::row::Row;
use crate::sql::session::{Libraries, Repeat, Session, SessionConfig, session_config};
use crate::util::shared::Shared;
use std::fs;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// The agent's sessions on the local server.
#[derive(Clone, Debug)]
pub(crate) struct Sessions {
    pub setup: LiveSetup,
    pub pool: Arc<Pool>,
    snapshots: Shared<Snapshots>,
}

/// Transaction snapshots, which show whether the sessions have to be checked again.
#[derive(Debug, Default)]
struct Snapshots {
    /// The server's start time and transaction snapshot at the last probe; `None` if a command on a database may be running.
    probed: Option<String>,
    /// The value of `probed` before the last complete check of the sessions, and whether that included the login.
    checked: Option<(String, bool)>,
}

impl Sessions {
    pub(crate) fn new(setup: LiveSetup) -> Sessions {
        Sessions { setup, pool: Arc::default(), snapshots: Shared::default() }
    }

    /// The transaction snapshot of the last probe.
    pub(crate) fn snapshot(&self) -> Option<String> {
        self.snapshots.lock().probed.clone()
    }

    pub(crate) fn set_snapshot(&self, snapshot: Option<String>) {
        self.snapshots.lock().probed = snapshot;
    }

    /// Whether the last complete check of the sessions began with this snapshot.
    pub(crate) fn is_checked(&self, snapshot: (String, bool)) -> bool {
        self.snapshots.lock().checked == Some(snapshot)
    }

    pub(crate) fn set_checked(&self, snapshot: Option<(String, bool)>) {
        self.snapshots.lock().checked = snapshot;
    }

    /// A shortened deadline for a query that has a fallback without SQL.
    pub(crate) fn brief_deadline(&self, deadline: Instant) -> Instant {
        self.pool.brief_deadline(deadline)
    }

    /// Succeeds if the server answers a trivial query.
    pub(crate) async fn check_connection(&self, deadline: Instant) -> Result<(), Error> {
        self.row("connect", "SELECT 1", deadline).await.map(drop)
    }

    /// The value of a parameter. Without SQL it is read from the configuration files, which fails if they contain an error.
    pub(crate) async fn setting(&self, name: &str, deadline: Instant) -> Result<String, Error> {
        let query = format!("SHOW {name}");
        if let Ok(value) = self.value("read a setting", &query, self.brief_deadline(deadline)).await {
            return Ok(value);
        }
        self.setup.get().configured(name, deadline).await
    }

    /// Runs a script and discards its results. `what` names the action in error messages.
    pub(crate) async fn execute(
        &self,
        what: &'static str,
        script: &str,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.pool.run(self, what, (script, Repeat::Never), deadline).await.map(drop)
    }

    /// The first row of a query's result, as text.
    pub(crate) async fn row(&self, what: &'static str, query: &str, deadline: Instant) -> Result<Row, Error> {
        row_of(what, self.pool.run(self, what, (query, Repeat::Never), deadline).await?)
    }

    /// Like [`Sessions::row`], but with one round trip instead of two, for a query that changes nothing.
    pub(crate) async fn read_row(
        &self,
        what: &'static str,
        query: &str,
        deadline: Instant,
    ) -> Result<Row, Error> {
        row_of(what, self.pool.run(self, what, (query, Repeat::Harmless), deadline).await?)
    }

    /// Like [`Sessions::read_row`], for a constant query that is not to be planned each time.
    pub(crate) async fn read_frequent_row(
        &self,
        what: &'static str,
        query: &'static str,
        deadline: Instant,
    ) -> Result<Row, Error> {
        row_of(what, self.pool.run(self, what, (query, Repeat::Frequent), deadline).await?)
    }

    /// The first column of the first row; empty if it is null.
    pub(crate) async fn value(
        &self,
        what: &'static str,
        query: &str,
        deadline: Instant,
    ) -> Result<String, Error> {
        Ok(self.row(what, query, deadline).await?.into_iter().next().flatten().unwrap_or_default())
    }

    /// Runs a script in a new session, and returns the first column of its first row.
    pub(crate) async fn value_in(
        config: &SessionConfig,
        what: &'static str,
        script: &str,
        repeat: Repeat,
        deadline: Instant,
    ) -> Result<String, Error> {
        let run = async { Session::connect(config).await?.run(script, repeat, deadline).await.transpose() };
        let answer = timeout_at(deadline, run).await.map_err(|_| Error::TimedOut(what))?;
        let closed = || Error::Sql { what, why: "the connection was closed".to_owned(), state: None };
        let row = answer.map_err(|error| error.during(what))?.ok_or_else(closed)?;
        Ok(row.unwrap_or_default().into_iter().next().flatten().unwrap_or_default())
    }
}

fn row_of(what: &'static str, row: Option<Row>) -> Result<Row, Error> {
    row.ok_or(Error::Sql { what, why: "the query returned no row".to_owned(), state: None })
}

impl Target for Sessions {
    fn configured_database(&self) -> String {
        self.setup.get().database.clone()
    }

    fn databases(&self) -> Vec<String> {
        let known = fs::read(self.setup.get().run_dir.join(KNOWN_DATABASES)).unwrap_or_default();
        let mut names = vec![self.configured_database(), "postgres".to_owned()];
        names.extend(serde_json::from_slice::<Vec<String>>(&known).unwrap_or_default());
        names.push(TEMPLATE.to_owned());
        names
    }

    fn session_config(&self, database: &str, libraries: Libraries) -> SessionConfig {
        session_config(&self.setup.get(), database, libraries)
    }
}
