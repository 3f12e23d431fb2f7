//! Runs SQL on the local server.

use crate::error::Error;
use crate::handle::Postgres;
use crate::sql::pool::Target;
use crate::sql::session::{Libraries, Repeat, Session};
use tokio::time::{Instant, timeout_at};
use tokio_postgres::SimpleQueryMessage;

impl Postgres {
    /// A shortened deadline for a query that has a fallback without SQL. It has already passed if connection
    /// attempts are known to be blocked.
    pub fn brief_deadline(&self, deadline: Instant) -> Instant {
        self.pool.brief_deadline(deadline)
    }

    /// Succeeds if the server answers a trivial query.
    pub(crate) async fn check_connection(&self, deadline: Instant) -> Result<(), Error> {
        self.row("connect", "SELECT 1", deadline).await.map(drop)
    }

    /// Whether a new connection gets any answer, including a refusal.
    pub async fn is_responsive(&self, deadline: Instant) -> bool {
        !matches!(self.ping(deadline).await, Err(Error::TimedOut(_)))
    }

    /// Reloads the configuration, and fails if that makes the server reject new sessions.
    pub(crate) async fn reload_and_check(&self, deadline: Instant) -> Result<(), Error> {
        let config = self.session_config(self.configured_database(), Libraries::Load);
        let accepted =
            matches!(timeout_at(self.brief_deadline(deadline), Session::connect(&config)).await, Ok(Ok(_)));
        self.reload_and_wait(deadline).await?;
        if accepted
            && let Ok(Err(error)) = timeout_at(deadline, Session::connect(&config)).await
            && error.depends_on_database()
        {
            return Err(error.during("connect with the new configuration"));
        }
        Ok(())
    }

    /// The value of a parameter. Without SQL it is read from the configuration files, which fails if they contain an error.
    pub(crate) async fn setting(&self, name: &str, deadline: Instant) -> Result<String, Error> {
        let query = format!("SHOW {name}");
        if let Ok(value) = self.value("read a setting", &query, self.brief_deadline(deadline)).await {
            return Ok(value);
        }
        let reader = self.setup().program("postgres").arg("-D").arg(&self.setup().data_dir);
        Ok(reader.args(["-C", name]).run(deadline).await?.trim_end().to_owned())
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
    pub(crate) async fn row(
        &self,
        what: &'static str,
        query: &str,
        deadline: Instant,
    ) -> Result<Vec<Option<String>>, Error> {
        row_of(what, self.pool.run(self, what, (query, Repeat::Never), deadline).await?)
    }

    /// Like [`Postgres::row`], but with one round trip instead of two, for a query that changes nothing.
    pub(crate) async fn read_row(
        &self,
        what: &'static str,
        query: &str,
        deadline: Instant,
    ) -> Result<Vec<Option<String>>, Error> {
        row_of(what, self.pool.run(self, what, (query, Repeat::Harmless), deadline).await?)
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
}

fn row_of(what: &'static str, messages: Vec<SimpleQueryMessage>) -> Result<Vec<Option<String>>, Error> {
    let row = messages.into_iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => {
            Some((0..row.len()).map(|at| row.get(at).map(str::to_owned)).collect())
        }
        _ => None,
    });
    row.ok_or(Error::Sql { what, why: "the query returned no row".to_owned(), state: None })
}
