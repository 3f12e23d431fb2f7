//! Statements that the agent runs on the local server.

mod databases;
mod pool;
mod session;

pub(crate) use pool::Pool;

use crate::control::parse_lsn;
use crate::wal::TimelineHistory;
use crate::{Error, Instant, Position, Postgres, SyncStandbys};
use serde_json::Value;
use session::{Libraries, Session};
use std::collections::BTreeMap;
use std::str::FromStr;
use tokio::time::timeout_at;
use tokio_postgres::SimpleQueryMessage;

/// How a running instance stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerStatus {
    /// The system identifier.
    pub system_id: u64,
    /// It can't be written.
    pub in_recovery: bool,
    /// The end of the WAL held durably.
    pub position: Position,
    /// The timeline of the latest checkpoint. One that was just promoted has none on its own yet, and nobody can be
    /// rewound from it before it has.
    pub checkpoint: u32,
    /// The end of the WAL replayed; on a primary the same as the position.
    pub replayed: u64,
    /// When the last transaction that was replayed had been committed; none on a primary.
    pub replayed_until: Option<Timestamp>,
    /// Somebody has paused replay, or a setting too small for the primary's has. WAL goes on arriving as long as the stream
    /// lasts, and no longer.
    pub paused: bool,
    /// The history of the position's timeline.
    pub forks: TimelineHistory,
    /// Its walreceiver streams.
    pub streaming: bool,
    /// Who streams from it, and how far they have flushed.
    pub followers: BTreeMap<String, u64>,
    /// Whom it sends WAL to, whoever that is, as Patroni shows it.
    pub senders: Vec<Value>,
    /// As a number: 150018 for 15.18.
    pub server_version: u32,
    /// When the postmaster started.
    pub started: Timestamp,
    /// WAL is archived, or would be if it were told how.
    pub archives: bool,
    /// What commits wait for, if the agent has said so.
    pub acks: Option<SyncStandbys>,
}

/// A moment by the server's wall clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timestamp {
    /// In UTC, as `2026-11-23 15:34:19.794218+00:00`.
    pub text: String,
    /// Since 1970.
    pub microseconds: u64,
}

impl Timestamp {
    /// As [`QUESTION`] has it: PostgreSQL's text, its `+00` made `+00:00`, then `=` and the microseconds.
    fn read(text: &str) -> Option<Timestamp> {
        let (text, microseconds) = text.split_once('=')?;
        Some(Timestamp { text: text.to_owned(), microseconds: microseconds.parse().ok()? })
    }
}

/// Uses functions only: a view, or a catalog behind it, can be locked.
const QUESTION: &str = "\
WITH senders AS (SELECT usesysid, application_name, client_addr, sender.*
                   FROM pg_stat_get_wal_senders() AS sender JOIN pg_stat_get_activity(NULL) USING (pid))
SELECT (SELECT system_identifier FROM pg_control_system()),
       pg_is_in_recovery(),
       CASE WHEN pg_is_in_recovery() THEN pg_last_wal_receive_lsn() ELSE pg_current_wal_flush_lsn() END,
       CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END,
       CASE WHEN pg_is_in_recovery() THEN NULL
            ELSE ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int END,
       (SELECT status = 'streaming' FROM pg_stat_get_wal_receiver()),
       (SELECT string_agg(application_name || '=' || flush_lsn::text, E'\\n')
          FROM senders WHERE state = 'streaming' AND flush_lsn IS NOT NULL),
       current_setting('server_version_num'),
       pg_postmaster_start_time() || ':00=' || (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
       (SELECT bytes_per_wal_segment FROM pg_control_init()),
       (SELECT timeline_id FROM pg_control_checkpoint()),
       current_setting('archive_mode') <> 'off',
       CASE WHEN pg_is_in_recovery()
            THEN pg_last_xact_replay_timestamp() || ':00='
                 || (extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000000)::bigint END,
       CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END,
       current_setting('synchronous_standby_names'),
       (SELECT json_agg(json_build_object('usename', pg_get_userbyid(usesysid), 'application_name', application_name,
                                          'client_addr', client_addr, 'state', state, 'sync_state', sync_state,
                                          'sync_priority', sync_priority))
          FROM senders)";

impl Postgres {
    /// Asks a running server how it stands.
    ///
    /// # Errors
    /// If it takes no connection or doesn't answer by the deadline, or its history can't be read.
    pub async fn probe(&self, by: Instant) -> Result<ServerStatus, Error> {
        let row = self.row("look at the server", QUESTION, by).await?;
        let row: Vec<Option<&str>> = row.iter().map(Option::as_deref).collect();
        let row = row.try_into().map_err(|_| unknown())?;
        self.standing(row, by).await
    }

    async fn standing(&self, row: [Option<&str>; 16], by: Instant) -> Result<ServerStatus, Error> {
        let [
            system,
            recovery,
            received,
            replayed,
            timeline,
            streams,
            followers,
            version,
            started,
            segment,
            checkpoint,
            archives,
            replayed_until,
            paused,
            acks,
            senders,
        ] = row;
        let in_recovery = recovery.ok_or_else(unknown)? == "t";
        let replayed = replayed.and_then(parse_lsn).ok_or_else(unknown)?;
        let segment: u64 = number(segment)?;
        let position = match timeline {
            Some(_) => Position { timeline: number(timeline)?, lsn: replayed },
            None => {
                let fetches = self.setup().restore_command.is_some() && streams != Some("t");
                let received = received.and_then(parse_lsn);
                self.held(received, replayed, fetches, segment, by).await?
            }
        };
        let followers = followers.unwrap_or_default().lines().filter_map(|line| {
            let (name, lsn) = line.rsplit_once('=')?;
            Some((name.to_owned(), parse_lsn(lsn)?))
        });
        Ok(ServerStatus {
            system_id: number::<i64>(system)?.cast_unsigned(),
            in_recovery,
            position,
            checkpoint: number(checkpoint)?,
            replayed,
            replayed_until: replayed_until.and_then(Timestamp::read),
            paused: paused == Some("t"),
            forks: self.setup().forks(position.timeline)?,
            streaming: streams == Some("t"),
            followers: followers.collect(),
            senders: senders.and_then(|senders| serde_json::from_str(senders).ok()).unwrap_or_default(),
            server_version: number(version)?,
            started: started.and_then(Timestamp::read).ok_or_else(unknown)?,
            archives: archives.ok_or_else(unknown)? == "t",
            acks: acks.and_then(SyncStandbys::read),
        })
    }

    /// How far the WAL of a standby goes.
    ///
    /// When streaming resumes it is said to begin at the start of a segment, which lies below what is there and
    /// replayed. Before it does, after a restart, nothing is said, and what is there may not be replayed yet; nor is
    /// anything said of what comes from an archive. Then the files tell: no stream writes to them.
    async fn held(
        &self,
        received: Option<u64>,
        replayed: u64,
        fetches: bool,
        segment: u64,
        by: Instant,
    ) -> Result<Position, Error> {
        let lsn = received.map_or(replayed, |received| received.max(replayed));
        let known = Position { timeline: self.setup().timeline_at(lsn, segment)?, lsn };
        match received {
            Some(_) if !fetches => Ok(known),
            Some(_) | None => self.setup().wal_end_from(known, segment, by).await,
        }
    }

    /// Whether it takes connections.
    pub(crate) async fn knock(&self, by: Instant) -> Result<(), Error> {
        self.row("connect", "SELECT 1", by).await.map(drop)
    }

    /// Whether a new connection gets any answer, including a refusal.
    pub async fn is_responsive(&self, by: Instant) -> bool {
        !matches!(self.ping(by).await, Err(Error::TimedOut(_)))
    }

    /// Reloads the configuration, and fails if that makes the server reject new sessions.
    pub(crate) async fn reload_and_check(&self, by: Instant) -> Result<(), Error> {
        let config = self.session_config(self.configured_database(), Libraries::Load);
        let accepted =
            matches!(timeout_at(self.brief_deadline(by), Session::connect(&config)).await, Ok(Ok(_)));
        self.reload_and_wait(by).await?;
        if accepted
            && let Ok(Err(error)) = timeout_at(by, Session::connect(&config)).await
            && error.depends_on_database()
        {
            return Err(error.during("connect with the new configuration"));
        }
        Ok(())
    }

    /// The value of a parameter. Without SQL it is read from the configuration files, which fails if they contain an error.
    pub(crate) async fn setting(&self, name: &str, by: Instant) -> Result<String, Error> {
        let question = format!("SHOW {name}");
        if let Ok(value) = self.value("read a setting", &question, self.brief_deadline(by)).await {
            return Ok(value);
        }
        let reader = self.setup().program("postgres").arg("-D").arg(&self.setup().data_dir);
        Ok(reader.args(["-C", name]).run(by).await?.trim_end().to_owned())
    }

    /// Whether replay waits for a session that reads what it would change: the settings may let that take for ever.
    pub(crate) async fn waits_for_readers(&self, by: Instant) -> Result<bool, Error> {
        let question = "SELECT count(*) FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup' \
                        AND (wait_event LIKE 'RecoveryConflict%' OR wait_event_type IN ('Lock', 'BufferPin'))";
        let row = self.row("ask what replay waits for", question, by).await?;
        Ok(row.first().and_then(Option::as_deref) == Some("1"))
    }

    /// Ends all sessions that are in a transaction. Which of them is in the way isn't told.
    pub(crate) async fn end_readers(&self, by: Instant) -> Result<(), Error> {
        let order = "SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) WHERE backend_type = 'client backend' \
                     AND pid <> pg_backend_pid() AND xact_start IS NOT NULL";
        self.execute("end sessions that hold up a promotion", order, by).await
    }

    /// The timeline it writes; none while it is in recovery.
    pub(crate) async fn written_timeline(&self, by: Instant) -> Result<Option<u32>, Error> {
        let question = "SELECT CASE WHEN pg_is_in_recovery() THEN NULL \
                        ELSE ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int END";
        match self.value("ask for the timeline", question, self.brief_deadline(by)).await {
            Ok(timeline) => Ok(timeline.parse().ok()),
            Err(error) if error.is_starting() => Err(error),
            Err(error) => {
                let observed = self.observe(by).await.map_err(|_| error)?;
                Ok((!observed.in_recovery).then_some(observed.position.timeline))
            }
        }
    }

    /// Writes the epoch and its mark into a place that is replicated and seen from each database.
    ///
    /// # Errors
    /// If it can't be written.
    pub async fn write_epoch_marker(&self, epoch: u32, nonce: u64, by: Instant) -> Result<(), Error> {
        let (name, mark) = (self.setup().superuser.name.replace('"', "\"\""), format!("{epoch}:{nonce}"));
        let script = format!(
            "SELECT pg_logical_emit_message(false, 'primacy', '{mark}'); \
             ALTER ROLE \"{name}\" SET primacy.epoch = '{mark}'"
        );
        self.execute("write the epoch's mark", &script, by).await
    }

    /// In synchronous mode, restores the roles if the superuser has lost `LOGIN`. Only an existing session can, and after the next restart
    /// no standby could be admitted without one.
    pub async fn restore_login(&self, by: Instant) {
        if !self.setup().synchronous || self.pool.is_empty() {
            return;
        }
        let question = "SELECT rolcanlogin FROM pg_authid WHERE rolname = session_user";
        let login = self.value("read the superuser role", question, self.brief_deadline(by)).await;
        if login.is_ok_and(|login| login == "f")
            && let Err(error) = self.prepare_roles(self.step_deadline(by)).await
        {
            tracing::warn!(%error, "the superuser cannot log in; run ALTER ROLE ... LOGIN before the next restart");
        }
    }

    /// Runs statements.
    pub(crate) async fn execute(&self, what: &'static str, script: &str, by: Instant) -> Result<(), Error> {
        self.ask(what, script, by).await.map(drop)
    }

    pub(crate) async fn row(
        &self,
        what: &'static str,
        question: &str,
        by: Instant,
    ) -> Result<Vec<Option<String>>, Error> {
        row_of(what, self.ask(what, question, by).await?)
    }

    /// The first column of the first row; empty if it is null.
    pub(crate) async fn value(
        &self,
        what: &'static str,
        question: &str,
        by: Instant,
    ) -> Result<String, Error> {
        Ok(self.row(what, question, by).await?.into_iter().next().flatten().unwrap_or_default())
    }
}

fn row_of(what: &'static str, messages: Vec<SimpleQueryMessage>) -> Result<Vec<Option<String>>, Error> {
    let row = messages.into_iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => {
            Some((0..row.len()).map(|at| row.get(at).map(str::to_owned)).collect())
        }
        _ => None,
    });
    row.ok_or(Error::Sql { what, why: "no row".to_owned(), state: None })
}

fn number<N: FromStr>(text: Option<&str>) -> Result<N, Error> {
    text.and_then(|text| text.parse().ok()).ok_or_else(unknown)
}

fn unknown() -> Error {
    Error::Unfit("the server says something unknown about itself".to_owned())
}
