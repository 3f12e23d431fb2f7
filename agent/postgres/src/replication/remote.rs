//! Queries and replication commands sent to another member.
//!
//! Physical replication connections use no database, no role settings and no client connection slot, so they are
//! preferred. SQL sessions override every default that could break them and fall back to other databases.

use crate::datadir::timelines::{TimelineHistory, history};
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, parse_lsn};
use crate::server::roles::REWIND_FUNCTIONS;
use crate::settings::{Settings, Upstream, User};
use crate::sql::pinned::Purpose;
use crate::util::hostaddr;
use crate::util::quoting::{conninfo, literal};
use std::time::Duration;
use tokio::time::Instant;

/// What SQL sessions on other members have besides the [pinned](crate::sql::pinned) settings. The last value of a setting applies.
const SESSION: &str = " -c lock_timeout=2s";

/// Connection options for long transfers. A transfer may pause for any time, for example on a slow disk, so
/// `wal_sender_timeout` is off and both ends detect a dead peer by TCP keepalives.
const TRANSFER: &str = " keepalives_idle=10 keepalives_interval=5 keepalives_count=6 options='-c wal_sender_timeout=0 \
    -c tcp_keepalives_idle=10 -c tcp_keepalives_interval=5 -c tcp_keepalives_count=6'";

/// Fragments of the connection errors for which trying another role or database is pointless.
const UNREACHABLE: [&str; 3] =
    ["Is the server running", "could not translate host name", "the database system is"];

impl Postgres {
    /// Whether the source accepts replication connections, and so could be cloned, but no session for `pg_rewind`.
    pub async fn source_refuses_rewind(&self, source: &Upstream, deadline: Instant) -> bool {
        self.setup().identify(source, deadline).await.is_ok()
            && (self.setup().rewind_login(source, deadline).await.is_err()
                || self.setup().query(source, SOURCE_STATE, deadline).await.is_err())
    }
}

impl Settings {
    /// Runs a query on another member. Returns a line for each row, with `|` between the fields.
    pub(crate) async fn query(
        &self,
        source: &Upstream,
        sql: &str,
        deadline: Instant,
    ) -> Result<String, Error> {
        self.try_logins(source, sql, |_| Ok(()), deadline).await.map(|(_, rows)| rows)
    }

    /// The connection string of a session in which `pg_rewind` can read the source's files.
    pub(crate) async fn rewind_login(&self, source: &Upstream, deadline: Instant) -> Result<String, Error> {
        let allowed =
            REWIND_FUNCTIONS.map(|call| format!("has_function_privilege({}, 'EXECUTE')", literal(call)));
        // Select from `pg_tablespace` to detect a lock on it: `pg_rewind` reads that catalog, and would wait
        // indefinitely.
        let sql = format!("SELECT {} FROM pg_tablespace LIMIT 1", allowed.join(" AND "));
        let check = |answer: &str| match answer {
            "t" => Ok(()),
            _ => Err(Error::Unfit(format!(
                "the rewind user may not read files on the source. On the primary: GRANT EXECUTE ON FUNCTION {} TO it",
                REWIND_FUNCTIONS.join(", ")
            ))),
        };
        self.try_logins(source, &sql, check, deadline).await.map(|(login, _)| login)
    }

    /// Returns the first login whose result passes `check`, and that result; otherwise the error of the preferred login.
    async fn try_logins(
        &self,
        source: &Upstream,
        sql: &str,
        check: impl Fn(&str) -> Result<(), Error>,
        deadline: Instant,
    ) -> Result<(String, String), Error> {
        let deadline = deadline.min(Instant::now() + self.stall);
        hostaddr::locate(&source.host, source.port).await;
        let mut first_error = None;
        for login in self.logins(source) {
            let error =
                match self.psql(&login, sql, deadline).await.and_then(|rows| check(&rows).map(|()| rows)) {
                    Ok(rows) => return Ok((login, rows)),
                    Err(error) => error,
                };
            let message = error.to_string();
            first_error.get_or_insert(error);
            if Instant::now() >= deadline || UNREACHABLE.iter().any(|text| message.contains(text)) {
                break;
            }
        }
        Err(first_error.expect("there is at least one login"))
    }

    /// Connection strings in order of preference. The superuser has reserved connection slots and needs no grant, but
    /// gets in only if the user's own `pg_hba.conf` lines allow it.
    fn logins(&self, source: &Upstream) -> Vec<String> {
        let mut superuser = self.superuser.clone();
        // The fallback verifies the server as strictly as the rewind role does. In libpq the last value wins.
        let is_shared = |key: &str| !matches!(key, "sslcert" | "sslkey" | "sslpassword");
        let shared = self.rewind.connection.iter().filter(|(key, _)| is_shared(key));
        superuser.connection.splice(0..0, shared.cloned());
        let fallback = (superuser.name != self.rewind.name).then_some(&superuser);
        let mut logins = Vec::new();
        for user in [&self.rewind].into_iter().chain(fallback) {
            for database in [self.database.as_str(), "postgres", "template1"] {
                let session = [("dbname", database.to_owned()), ("options", self.remote_options(user))];
                let login = format!("{} {}", self.conninfo_of(user, &self.name, source), conninfo(&session));
                if !logins.contains(&login) {
                    logins.push(login);
                }
            }
        }
        logins
    }

    fn remote_options(&self, user: &User) -> String {
        let purpose = if user.name == self.superuser.name { Purpose::Superuser } else { Purpose::OtherRole };
        self.session_options(purpose) + SESSION
    }

    /// The connection string for `pg_basebackup` and `pg_receivewal`. Its application name differs from the member's, so
    /// that it never counts as a standby.
    pub(crate) fn transfer_conninfo(&self, activity: &str, source: &Upstream) -> String {
        self.conninfo_of(&self.replication, &format!("{} {activity}", self.name), source) + TRANSFER
    }

    /// Like [`Settings::transfer_conninfo`], for a user's script, which may expect a single host.
    pub(crate) fn script_conninfo(&self, source: &Upstream) -> String {
        conninfo(&self.keywords(&self.replication, &format!("{} is copied", self.name), source)) + TRANSFER
    }

    /// Runs a command of the replication protocol on another member.
    pub(crate) async fn replication_command(
        &self,
        source: &Upstream,
        command: &str,
        deadline: Instant,
    ) -> Result<String, Error> {
        hostaddr::locate(&source.host, source.port).await;
        let login = self.conninfo_of(&self.replication, "primacy", source) + " replication=true";
        self.psql(&login, command, deadline.min(Instant::now() + self.stall)).await
    }

    /// The system identifier of another member, and the end of its WAL.
    pub(crate) async fn identify(
        &self,
        source: &Upstream,
        deadline: Instant,
    ) -> Result<(u64, Position), Error> {
        let row = self.replication_command(source, "IDENTIFY_SYSTEM", deadline).await?;
        let parse = || {
            let [system, timeline, lsn, ..] = row.split('|').collect::<Vec<_>>()[..] else { return None };
            Some((system.parse().ok()?, Position { timeline: timeline.parse().ok()?, lsn: parse_lsn(lsn)? }))
        };
        parse().ok_or_else(|| Error::Unfit(format!("unexpected reply to IDENTIFY_SYSTEM: {row}")))
    }

    /// The history of one of the timelines of another member.
    pub(crate) async fn history_of(
        &self,
        source: &Upstream,
        timeline: u32,
        deadline: Instant,
    ) -> Result<TimelineHistory, Error> {
        if timeline == 1 {
            return Ok(history(1, ""));
        }
        let row = self.replication_command(source, &format!("TIMELINE_HISTORY {timeline}"), deadline).await?;
        Ok(history(timeline, row.split_once('|').map_or("", |(_, text)| text)))
    }

    async fn psql(&self, login: &str, command: &str, deadline: Instant) -> Result<String, Error> {
        let psql = self.program("psql").args(["-X", "-A", "-t", "-q", "--no-password"]);
        // Verbose errors include the SQLSTATE.
        let output = psql.args(["-v", "VERBOSITY=verbose", "-d", login, "-c", command]).run(deadline).await?;
        Ok(output.trim_end_matches('\n').to_owned())
    }
}

/// Queries the state of a rewind source: recovery status, system identifier, checkpoint timeline, current
/// timeline and LSN.
pub(crate) const SOURCE_STATE: &str = "SELECT pg_is_in_recovery(), (SELECT system_identifier FROM pg_control_system()), \
    (SELECT timeline_id FROM pg_control_checkpoint()), \
    CASE WHEN pg_is_in_recovery() THEN '' ELSE substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) END, \
    CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_current_wal_flush_lsn() END";

impl Postgres {
    /// Waits, until the deadline at most, while the `pg_hba.conf` of `source` rejects this member. A member that has just
    /// joined is admitted as soon as the source's agent sees its address.
    pub async fn wait_for_hba_access(&self, source: &Upstream, deadline: Instant) {
        hostaddr::locate(&source.host, source.port).await;
        let conninfo = self.setup().conninfo(source) + " replication=true";
        if self.setup().write_passfile().is_err() {
            return;
        }
        loop {
            let psql = self.setup().program("psql").args(["-Xw", "-d", &conninfo, "-c", "IDENTIFY_SYSTEM"]);
            if !psql.finish(deadline).await.is_ok_and(|done| done.err.contains("pg_hba.conf"))
                || Instant::now() >= deadline
            {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}
