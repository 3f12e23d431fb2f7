//! One connection to the local server, with settings that no default of the user's can override.

use super::pinned::Purpose;
use super::row::Row;
use super::utf8_rows::Utf8Rows;
use crate::error::Error;
use crate::settings::Settings;
use crate::util::layout::client_socket_dir;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_postgres::error::{DbError, Severity};
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

/// The server cancels a statement this long after the caller's deadline.
const CANCEL_DELAY: Duration = Duration::from_millis(100);

/// The longest wait for a lock. A prepared transaction can hold one indefinitely.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a session loads the libraries that client sessions load.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Libraries {
    Load,
    Skip,
}

/// Whether a script may run twice. If so, it is sent without a first round trip that shows that the session works.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    Harmless,
    /// Harmless, and so frequent that each session keeps its plan. The script must be a single query.
    Frequent,
    Never,
    /// Never, and it may wait for locks until the deadline. The script is in UTF-8.
    Patient,
    /// Like `Patient`, with [`OWNER_PATH`].
    PatientWithOwnerPath,
}

/// Before PostgreSQL 17, the functions of an index can rely on the usual path. They run as the table's owner. No other statement may
/// use this path, because any user can own an operator in it.
pub(crate) const OWNER_PATH: &str = "SET search_path = \"$user\", public";

/// The socket and the login of a session.
pub(crate) struct SessionConfig {
    socket: PathBuf,
    pub login: Config,
}

/// The parameters of a superuser connection through the socket in the run directory.
pub(crate) fn session_config(settings: &Settings, database: &str, libraries: Libraries) -> SessionConfig {
    let purpose = match libraries {
        Libraries::Load => Purpose::SuperuserWithLibraries,
        Libraries::Skip => Purpose::Superuser,
    };
    let mut config = Config::new();
    config.dbname(database);
    config.user(&settings.superuser.name).application_name("primacy");
    config.options(settings.session_options(purpose));
    if let Some(password) = &settings.superuser.password {
        config.password(password);
    }
    let socket = client_socket_dir(&settings.run_dir).join(format!(".s.PGSQL.{}", settings.port));
    SessionConfig { socket, login: config }
}

/// An error of the server or the driver.
#[derive(Clone, Debug)]
pub(crate) struct SqlError {
    message: String,
    state: Option<String>,
}

impl From<tokio_postgres::Error> for SqlError {
    fn from(error: tokio_postgres::Error) -> SqlError {
        SqlError {
            message: error.as_db_error().map_or_else(|| error.to_string(), |e| e.message().to_owned()),
            state: error.code().map(|code| code.code().to_owned()),
        }
    }
}

impl SqlError {
    pub(crate) fn during(self, what: &'static str) -> Error {
        Error::Sql { what, why: self.message, state: self.state }
    }

    /// Whether a connection to another database may succeed. It cannot after an error of authorization,
    /// resources or server state (SQLSTATE classes 28, 53 and 57).
    pub(crate) fn depends_on_database(&self) -> bool {
        self.state.as_ref().is_some_and(|state| !matches!(state.get(..2), Some("28" | "53" | "57")))
    }
}

/// A connection, closed when dropped.
#[derive(Debug)]
pub(crate) struct Session {
    client: Client,
    task: JoinHandle<()>,
    /// The statement that executes each prepared query.
    prepared: Mutex<BTreeMap<String, String>>,
}

impl Session {
    pub(crate) async fn connect(config: &SessionConfig) -> Result<Session, SqlError> {
        let failed = |why| SqlError { message: format!("error connecting to server: {why}"), state: None };
        let socket = UnixStream::connect(&config.socket).await.map_err(failed)?;
        let (client, connection) = config.login.connect_raw(Utf8Rows::new(socket), NoTls).await?;
        let task = tokio::spawn(async move {
            if let Err(why) = connection.await {
                tracing::debug!(%why, "connection ended");
            }
        });
        Ok(Session { client, task, prepared: Mutex::default() })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Runs the script, and returns its first row. Returns `None` if the session turns out to be unusable and the script can be sent to another one.
    pub(crate) async fn run(
        &self,
        script: &str,
        repeat: Repeat,
        deadline: Instant,
    ) -> Option<Result<Option<Row>, SqlError>> {
        let left = deadline.saturating_duration_since(Instant::now()) + CANCEL_DELAY;
        let statement = i32::try_from(left.as_millis()).unwrap_or(i32::MAX);
        let lock = (left / 8).min(LOCK_TIMEOUT).as_millis();
        // The driver asks for UTF-8. The server would fail a whole query for one name that it cannot convert.
        let reset = format!(
            "RESET ALL; SET client_encoding = SQL_ASCII; SET statement_timeout = {statement}; SET lock_timeout = {lock}"
        );
        let result = match repeat {
            Repeat::Harmless => self.client.simple_query(&format!("{reset}; {script}")).await,
            Repeat::Frequent => self.run_prepared(&reset, script).await,
            Repeat::Patient | Repeat::PatientWithOwnerPath => {
                let path = if matches!(repeat, Repeat::Patient) { "" } else { OWNER_PATH };
                let settings = format!("{reset}; SET lock_timeout = 0; SET client_encoding = UTF8; {path}");
                self.client.batch_execute(&settings).await.ok()?;
                return Some(first_row(self.client.simple_query(script).await));
            }
            Repeat::Never => {
                self.client.batch_execute(&reset).await.ok()?;
                return Some(first_row(self.client.simple_query(script).await));
            }
        };
        let is_fatal = |error: &DbError| error.parsed_severity() != Some(Severity::Error);
        match result {
            Err(error) if error.as_db_error().is_none_or(is_fatal) => None,
            result => Some(first_row(result)),
        }
    }

    /// Uses SQL's `PREPARE`, because the callers read the text format of the simple protocol.
    async fn run_prepared(
        &self,
        reset: &str,
        query: &str,
    ) -> Result<Vec<SimpleQueryMessage>, tokio_postgres::Error> {
        // A `PREPARE` that is cancelled may have taken effect, so no name is used twice.
        static NAMES: AtomicU64 = AtomicU64::new(0);
        let mut prepared = self.prepared.lock().await;
        let execute = match prepared.entry(query.to_owned()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let name = format!("primacy_{}", NAMES.fetch_add(1, Ordering::Relaxed));
                self.client.batch_execute(&format!("{reset}; PREPARE {name} AS {query}")).await?;
                new.insert(format!("EXECUTE {name}"))
            }
        };
        self.client.simple_query(&format!("{reset}; {execute}")).await
    }
}

fn first_row(
    answer: Result<Vec<SimpleQueryMessage>, tokio_postgres::Error>,
) -> Result<Option<Row>, SqlError> {
    Ok(Row::first(&answer?)?)
}

impl Drop for Session {
    fn drop(&mut self) {
        self.task.abort();
    }
}
