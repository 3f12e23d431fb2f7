//! A PostgreSQL connection to one node, with the queries that the clients use.

use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage, Statement};

use super::history::{Ack, Shared, Writer};
use super::namespace::in_namespace;
use crate::network::{Host, NODES};
use crate::system::time::Timestamp;

/// The connection timeout. It is short because callers retry.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// The statement timeout. The outcome of a transaction that exceeds it is unknown.
pub(crate) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for reading all rows, of which an hour of writes leaves about 200,000.
const READ_ALL_TIMEOUT: Duration = Duration::from_secs(120);

const CREATE: &str = "create table if not exists lab_rows (id bigint primary key, writer text not null)";

/// Inserts a row and returns its timeline and WAL position. The timeline is parsed from the current WAL file
/// name.
const INSERT: &str = "insert into lab_rows (id, writer) values ($1, $2) \
     returning ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int, \
     (pg_current_wal_insert_lsn() - '0/0')::bigint";

/// The reason why an insert was not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The server returned an error. The session remains usable.
    Refused,
    /// The insert timed out or the connection broke, so the row may or may not be committed.
    Unknown,
}

/// An open connection.
pub(super) struct Session {
    /// The node that this session is connected to.
    pub host: Host,
    client: Client,
    insert: Option<Statement>,
    background: AbortHandle,
}

impl Session {
    /// Connects to a node within [`CONNECT_TIMEOUT`]. Fails if the node does not match `wanted`.
    pub(super) async fn open(host: Host, wanted: TargetSessionAttrs) -> Result<Session> {
        let mut config = Config::new();
        config.host(host.address()).port(5432).user("postgres").dbname("postgres");
        config.application_name("lab").target_session_attrs(wanted);
        // A standby rejects dozens of inserts per second and would log each of them.
        config.options("-c log_min_messages=fatal");
        let (client, connection) = timeout(CONNECT_TIMEOUT, config.connect(NoTls)).await??;
        let background = tokio::spawn(async move { drop(connection.await) }).abort_handle();
        Ok(Session { host, client, insert: None, background })
    }

    /// Creates the test table unless it exists.
    pub(crate) async fn create_table(&self) -> Result<()> {
        timeout(STATEMENT_TIMEOUT, self.client.batch_execute(CREATE)).await??;
        Ok(())
    }

    /// Whether the connection is closed.
    pub(super) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Inserts one row. After [`Failure::Unknown`], the session must be discarded.
    pub(super) async fn write(&mut self, writer: Writer, shared: &Shared) -> Result<Ack, Failure> {
        let id = shared.new_id();
        let sent = Timestamp::now();
        match timeout(STATEMENT_TIMEOUT, self.insert(id, writer)).await {
            Ok(Ok((timeline, position))) => {
                Ok(Ack { id, writer, host: self.host, timeline, position, sent, acked: Timestamp::now() })
            }
            Ok(Err(error)) if error.as_db_error().is_some() && !self.is_closed() => Err(Failure::Refused),
            Ok(Err(_)) | Err(_) => Err(Failure::Unknown),
        }
    }

    async fn insert(&mut self, id: i64, writer: Writer) -> Result<(u32, u64), tokio_postgres::Error> {
        let statement = match &self.insert {
            Some(statement) => statement.clone(),
            None => self.client.prepare(INSERT).await?,
        };
        self.insert = Some(statement.clone());
        let name = format!("{writer:?}");
        let row = self.client.query_one(&statement, &[&id, &name]).await?;
        Ok((row.get::<_, i32>(0) as u32, row.get::<_, i64>(1) as u64))
    }

    /// The number of standbys that stream from this node.
    pub(crate) async fn streaming_standbys(&self) -> Result<i64> {
        let query = "select count(*) from pg_stat_replication where state = 'streaming' and application_name <> 'lab'";
        Ok(timeout(STATEMENT_TIMEOUT, self.client.query_one(query, &[])).await??.get(0))
    }

    /// Runs a statement and returns the first column of each row as text.
    async fn first_column(&self, statement: &str) -> Result<Vec<String>> {
        Ok(first_column(&timeout(10 * STATEMENT_TIMEOUT, self.client.simple_query(statement)).await??))
    }

    /// The row IDs from `first` upwards; `None` if the node is in recovery.
    pub(crate) async fn rows_of_primary(&self, first: i64) -> Result<Option<HashSet<i64>>> {
        let query = "select array(select id from lab_rows where id >= $1) where not pg_is_in_recovery()";
        let row = timeout(STATEMENT_TIMEOUT, self.client.query_opt(query, &[&first])).await??;
        Ok(row.map(|row| row.get::<_, Vec<i64>>(0).into_iter().collect()))
    }

    async fn rows_from(&self, first: i64) -> Result<HashSet<i64>> {
        let query = "select id from lab_rows where id >= $1";
        let rows = timeout(READ_ALL_TIMEOUT, self.client.query(query, &[&first])).await??;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.background.abort();
    }
}

/// Runs a statement on one node and returns the first column of each row as text.
pub(super) fn query(namespace: PathBuf, host: Host, statement: String) -> Result<Vec<String>> {
    let run = move || async move {
        let session = Session::open(host, TargetSessionAttrs::Any).await?;
        session.first_column(&statement).await.with_context(|| statement.clone())
    };
    in_namespace(namespace, run)?.join().expect("the query thread does not panic")
}

/// The first column of each row.
pub(crate) fn first_column(messages: &[SimpleQueryMessage]) -> Vec<String> {
    let text = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(String::from),
        _ => None,
    };
    messages.iter().filter_map(text).collect()
}

/// Acknowledged rows that the final primary lacks.
pub type Missing = HashSet<i64>;

/// Compares acknowledged rows with those on the cluster's primary.
pub(crate) fn missing_rows(namespace: PathBuf, first: i64, acked: Vec<i64>) -> Result<Missing> {
    let compare = move || async move {
        for _ in 0..50 {
            for host in NODES {
                let Ok(session) = Session::open(host, TargetSessionAttrs::ReadWrite).await else { continue };
                let present = session.rows_from(first).await.context("read all rows")?;
                return Ok(acked.into_iter().filter(|id| !present.contains(id)).collect());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        bail!("there is no primary to compare the rows with")
    };
    in_namespace(namespace, compare)?.join().expect("comparing does not panic")
}
