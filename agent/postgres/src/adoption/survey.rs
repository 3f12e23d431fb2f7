//! Examines a running server that the agent has not configured, without changing anything.

use crate::datadir::timelines::TimelineHistory;
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, lsn_as_text};
use crate::settings::Settings;
use crate::settings::Upstream;
use crate::sql::pinned::Purpose;
use crate::util::password::secret_matches;
use crate::util::quoting::{conninfo, literal};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use tokio::time::Instant;

/// Programs such as `pg_receivewal` report no replay position, and logical senders have a database.
const SURVEY: &str = "\
SELECT json_build_object(
  'system_id', system_identifier, 'in_recovery', pg_is_in_recovery(), 'checkpoint', timeline_id,
  'timeline', CASE WHEN pg_is_in_recovery() THEN coalesce(nullif(received_tli, 0), timeline_id)
                   ELSE ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int END,
  'lsn', CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END,
  'config_file', current_setting('config_file'), 'hba_file', current_setting('hba_file'),
  'ident_file', current_setting('ident_file'), 'standby_names', current_setting('synchronous_standby_names'),
  'upstream', CASE WHEN status = 'streaming' THEN json_build_array(sender_host, sender_port) END,
  'standbys', (SELECT coalesce(json_object_agg(sender.application_name, sender.state = 'streaming'), '{}')
                 FROM pg_stat_replication AS sender JOIN pg_stat_activity USING (pid)
                WHERE datid IS NULL AND replay_lsn IS NOT NULL),
  'idle_slots', array(SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT active),
  'has_patroni', EXISTS (SELECT FROM pg_stat_activity
                          WHERE application_name IN ('Patroni', 'Patroni heartbeat', 'Patroni restapi')),
  'has_own_config', EXISTS (SELECT FROM pg_settings
                             WHERE name = 'primary_slot_name' AND sourcefile LIKE '%/primacy.source.conf'),
  'fixed', array(SELECT lower(name) FROM pg_settings WHERE context = 'postmaster' OR source = 'command line'))
FROM pg_control_system(), pg_control_checkpoint() LEFT JOIN pg_stat_get_wal_receiver() ON true";

/// The state and configuration of a running server.
#[derive(Clone, Debug, Deserialize)]
pub struct RunningServer {
    system_id: i64,
    /// The server is a standby.
    pub in_recovery: bool,
    checkpoint: u32,
    timeline: u32,
    #[serde(with = "lsn_as_text")]
    lsn: u64,
    /// The history of its timeline.
    #[serde(skip)]
    pub forks: TimelineHistory,
    /// The main configuration file, which is fixed until the next restart.
    pub config_file: PathBuf,
    /// The `pg_hba.conf` in use.
    pub hba_file: PathBuf,
    /// The `pg_ident.conf` in use.
    pub ident_file: PathBuf,
    /// The value of `synchronous_standby_names`.
    pub standby_names: String,
    upstream: Option<(String, u16)>,
    /// The connected standbys by `application_name`, and whether each has caught up and streams.
    pub standbys: BTreeMap<String, bool>,
    /// The physical replication slots that are not in use.
    pub idle_slots: BTreeSet<String>,
    /// Patroni has a session on the server.
    pub has_patroni: bool,
    /// The server has loaded the agent's configuration files.
    pub has_own_config: bool,
    /// The parameters that a reload cannot change.
    pub(super) fixed: BTreeSet<String>,
}

impl RunningServer {
    /// The system identifier.
    pub fn system_id(&self) -> u64 {
        self.system_id.cast_unsigned()
    }

    /// The end of a primary's WAL, or a standby's replay position on the timeline that it receives.
    pub fn position(&self) -> Position {
        Position { timeline: self.timeline, lsn: self.lsn }
    }

    /// Whether the latest checkpoint is on the current timeline.
    pub fn is_checkpointed(&self) -> bool {
        self.checkpoint == self.timeline
    }

    /// The server that this one streams from.
    pub fn upstream(&self) -> Option<Upstream> {
        self.upstream.clone().map(|(host, port)| Upstream { host, port })
    }
}

/// Where a running server listens, according to `postmaster.pid`.
pub(super) struct Listeners {
    pub port: String,
    /// The first socket directory, unless there is none or the socket is abstract.
    pub socket_dir: Option<PathBuf>,
    address: String,
}

impl Postgres {
    /// Examines the server on the data directory; `None` if none is running.
    ///
    /// # Errors
    /// If the server refuses the superuser both on its socket and over TCP, or does not answer by the deadline.
    pub async fn running_server(&self, deadline: Instant) -> Result<Option<RunningServer>, Error> {
        if self.postmaster.pid().is_none() {
            return Ok(None);
        }
        let json = self.setup().query_unconfigured(SURVEY, deadline).await?;
        let mut server: RunningServer = serde_json::from_str(&json)
            .map_err(|error| Error::Unfit(format!("cannot parse the state of the server: {error}")))?;
        server.forks = self.setup().timeline_history(server.timeline)?;
        Ok(Some(server))
    }

    /// The configured roles that the leader's agent will create, or whose password it will change.
    ///
    /// # Errors
    /// If the server cannot be queried.
    pub async fn differing_roles(&self, deadline: Instant) -> Result<BTreeSet<String>, Error> {
        let settings = self.setup();
        let users = [&settings.superuser, &settings.replication, &settings.rewind];
        let query = format!(
            "SELECT json_object_agg(rolname, rolpassword) FROM pg_authid WHERE rolname IN ({})",
            users.map(|user| literal(&user.name)).join(", ")
        );
        let json = self.setup().query_unconfigured(&query, deadline).await?;
        let secrets: BTreeMap<String, Option<String>> = serde_json::from_str(&json).unwrap_or_default();
        let differing = users.into_iter().filter(|user| match (secrets.get(&user.name), &user.password) {
            (Some(Some(secret)), Some(password)) => !secret_matches(secret, &user.name, password),
            (Some(_), None) => false,
            (Some(None), Some(_)) | (None, _) => true,
        });
        Ok(differing.map(|user| user.name.clone()).collect())
    }
}

impl Settings {
    pub(super) fn listeners(&self) -> Listeners {
        let data_dir = &self.data_dir;
        let text = fs::read_to_string(data_dir.join("postmaster.pid")).unwrap_or_default();
        let line = |number| text.lines().nth(number).unwrap_or_default();
        let socket_dir = Some(line(4)).filter(|name| !name.is_empty() && !name.starts_with('@'));
        let address = match line(5) {
            "*" | "0.0.0.0" | "::" => "localhost",
            address => address,
        };
        let socket_dir = socket_dir.map(|name| data_dir.join(name));
        Listeners { port: line(3).to_owned(), socket_dir, address: address.to_owned() }
    }

    /// Runs a query with `psql`, because the server's own `pg_hba.conf` may admit the superuser only over TLS.
    pub(super) async fn query_unconfigured(&self, query: &str, deadline: Instant) -> Result<String, Error> {
        let settings = self;
        let listeners = self.listeners();
        let socket = listeners.socket_dir.map(|directory| directory.to_string_lossy().into_owned());
        let mut last_error = Error::Unfit("PostgreSQL listens on no socket and no address".to_owned());
        for host in socket.into_iter().chain([listeners.address]).filter(|host| !host.is_empty()) {
            let mut keywords = vec![
                ("host", host),
                ("port", listeners.port.clone()),
                ("user", settings.superuser.name.clone()),
                ("dbname", settings.database.clone()),
                ("application_name", "primacy adopt".to_owned()),
                ("options", settings.session_options(Purpose::Superuser)),
            ];
            keywords.extend(settings.superuser.connection.iter().cloned());
            let password = settings.superuser.password.as_deref().unwrap_or_default();
            let psql = settings.program("psql").env("PGPASSWORD", password);
            match psql.args(["-XAtqw", "-d", &conninfo(&keywords), "-c", query]).run(deadline).await {
                Ok(output) => return Ok(output.trim_end().to_owned()),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }
}
