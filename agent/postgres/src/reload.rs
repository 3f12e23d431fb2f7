//! What the user may change while the server runs.

use crate::config::{literal, quoted};
use crate::sources::SOURCES;
use crate::{Error, Feature, Instant, Postgres, defaults, files};
use rustix::fs::{MemfdFlags, memfd_create};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

/// In the run directory: where other settings are looked at before they count.
const CANDIDATE: &str = "postgresql.candidate.conf";

/// A server that does not answer a query within this time is reconfigured without SQL.
const ANSWER: Duration = Duration::from_secs(3);

/// The settings that wait for a restart, with what they are and would be, in Patroni's words. Among them are the
/// [limits](crate::limits) that a standby was given with its start, in place of those that are wanted.
const PENDING: &str = "\
SELECT json_object_agg(name, json_build_object('old_value', current_setting(name), 'new_value', wanted))
  FROM pg_settings AS known, LATERAL (SELECT coalesce(
         (SELECT setting FROM pg_file_settings AS file WHERE file.name = known.name ORDER BY seqno DESC LIMIT 1),
         boot_val) AS wanted) AS files
 WHERE CASE WHEN source = 'command line' THEN name LIKE 'max%' AND setting <> wanted ELSE pending_restart END";

/// What the user wants of the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredConfig {
    /// Its settings.
    pub parameters: BTreeMap<String, String>,
    /// Lines for `pg_hba.conf`.
    pub pg_hba: Vec<String>,
    /// Lines for `pg_ident.conf`. Without any a file that isn't ours stays as it is.
    pub pg_ident: Vec<String>,
    /// What counts in the place of all this while it leads.
    pub primary: Option<Arc<DesiredConfig>>,
}

/// What the user has wanted.
#[derive(Debug, Default)]
pub(crate) struct Known {
    /// Last, and for the next start.
    pub wanted: Arc<DesiredConfig>,
    /// What a server has taken: it counts again if another one is refused.
    pub taken: Arc<DesiredConfig>,
    /// Lines for clients with which a server didn't start ([`fallback`](crate::fallback)).
    pub rejected: Option<Vec<String>>,
    /// It leads, or begins to.
    pub leads: bool,
    /// Clients aren't let in yet ([`admission`](crate::admission)).
    pub closed: bool,
    /// The wanted configuration is not known to be completely in force.
    pub deferred: bool,
    /// The addresses of the other members, once they are known.
    pub members: Option<BTreeSet<IpAddr>>,
    /// The task that sets up the [roles](crate::roles).
    pub role_task: Option<tokio::task::AbortHandle>,
    /// When PostgreSQL's binaries were installed, and their major version.
    pub binaries: Option<(SystemTime, String)>,
    /// Where [sockets](crate::sockets) are if nothing is wished, once that was asked.
    pub usual_sockets: Option<String>,
    /// Folders of which it was told that they get none.
    pub without_socket: BTreeSet<String>,
}

impl Postgres {
    pub(crate) fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What counts at present.
    pub(crate) fn wishes(&self) -> Arc<DesiredConfig> {
        let known = self.known();
        let primary = known.wanted.primary.as_ref().filter(|_| known.leads);
        Arc::clone(primary.unwrap_or(&known.wanted))
    }

    /// Whether the configuration of a primary applies.
    pub(crate) fn leads(&self) -> bool {
        self.known().leads
    }

    /// Applies the configuration of a primary, including changes that the server missed as a standby. A part that
    /// PostgreSQL refuses is logged and left out.
    ///
    /// # Errors
    /// If the files cannot be written, or the server is gone.
    pub async fn apply_primary_config(&self, by: Instant) -> Result<(), Error> {
        let _alone = self.taking.lock().await;
        self.known().leads = true;
        let wanted = self.desired_config();
        if wanted.primary.is_none() && !self.is_deferred() {
            return self.remove_standby_defaults().await;
        }
        let parameters = self.wishes().parameters.clone();
        let common = DesiredConfig { primary: None, ..wanted.clone() };
        let primary = Some(Arc::new(DesiredConfig { parameters, ..common.clone() }));
        for wishes in [wanted, DesiredConfig { primary, ..common.clone() }, common] {
            match self.take(&Arc::new(wishes), by).await {
                // One that is gone has refused nothing.
                Err(why @ (Error::Unfit(_) | Error::Program { .. } | Error::Sql { .. }))
                    if self.postmaster_pid().is_some() =>
                {
                    tracing::error!(%why, "PostgreSQL refuses a part of the primary's configuration; correct it and reload");
                }
                result => return result.map(drop),
            }
        }
        self.revert();
        self.remove_standby_defaults().await
    }

    async fn remove_standby_defaults(&self) -> Result<(), Error> {
        let remove =
            |text: &[u8]| String::from_utf8_lossy(text).replacen(defaults::STANDBY, "", 1).into_bytes();
        if files::update(self.setup().data_dir.join("postgresql.conf"), remove).await? {
            self.reload()?;
        }
        Ok(())
    }

    /// Whether [`Postgres::reconfigure`] has to be repeated, because the server did not run or did not answer.
    pub fn is_deferred(&self) -> bool {
        self.known().deferred
    }

    /// Returns to the configuration that a server last accepted.
    fn revert(&self) {
        let mut known = self.known();
        (known.wanted, known.deferred) = (Arc::clone(&known.taken), false);
    }

    /// The configured parameters that `ALTER SYSTEM` has set to another value on this server.
    pub fn overridden_parameters(&self) -> Vec<String> {
        let mut altered = crate::parameters_in(&self.setup().data_dir.join("postgresql.auto.conf"));
        let wishes = self.wishes();
        altered.retain(|name, value| wishes.parameters.get(name).is_some_and(|wanted| wanted != value));
        altered.into_keys().collect()
    }

    /// What was wished last, for both roles.
    pub fn desired_config(&self) -> DesiredConfig {
        DesiredConfig::clone(&self.known().wanted)
    }

    /// Whether just these wishes count already.
    pub fn is_applied(&self, wishes: &DesiredConfig) -> bool {
        let known = self.known();
        !known.deferred && *known.taken == *wishes && *known.wanted == *wishes
    }

    /// Whether a server runs whose files were written for other wishes, by an earlier agent.
    pub async fn has_stale_config(&self) -> bool {
        if self.postmaster_pid().is_none() || self.identity().is_none() {
            return false;
        }
        let (settings, wishes) = (&self.setup(), self.wishes());
        let primary = settings.is_standby().is_ok_and(|standby| !standby);
        let main = settings.main_conf(&wishes, &self.sockets(&wishes).await, "", primary);
        let says = |name, text: String| files::says(&settings.data_dir.join(name), &text);
        let ident = self.our_ident().unwrap_or_default();
        !(says("postgresql.conf", main)
            && self.has_hba(&wishes.pg_hba)
            && ident.lines().skip(1).eq(&wishes.pg_ident))
    }

    fn wish(&self, wishes: Arc<DesiredConfig>) {
        let mut known = self.known();
        (known.wanted, known.deferred) = (wishes, true);
    }

    /// Puts other wishes in force, for each later start, too. What can only change with a restart waits for one. Says whether a
    /// server runs that has taken them; without one they are kept for the next start, and lines for clients unchecked.
    ///
    /// # Errors
    /// If PostgreSQL doesn't take them, or can't be asked by the deadline. All is as it was then.
    pub async fn reconfigure(&self, wishes: DesiredConfig, by: Instant) -> Result<bool, Error> {
        let _alone = self.taking.lock().await;
        self.known().usual_sockets = None;
        if self.postmaster_pid().is_none() {
            self.validate_parameters(&wishes, by).await?;
            // Nothing is written where a copy may just be made or mended.
            self.wish(Arc::new(wishes));
            return Ok(false);
        }
        if self.identity().is_none() {
            return Err(Error::Unfit("the PostgreSQL that runs there isn't this agent's".to_owned()));
        }
        self.take(&Arc::new(wishes), by).await.inspect_err(|_| self.revert())
    }

    /// Leaves the files as they were if the server refuses these: with a mistake in them it takes nothing any more.
    ///
    /// Returns false if the server answers no SQL. It gets the parameters all the same, because it may be promoted in that
    /// state; lines for `pg_hba.conf` wait until it can check them.
    async fn take(&self, wishes: &Arc<DesiredConfig>, by: Instant) -> Result<bool, Error> {
        self.check(wishes, by).await?;
        let answer = self.execute("connect", "SELECT 1", by.min(Instant::now() + ANSWER)).await;
        if self.postmaster_pid().is_none() {
            self.wish(Arc::clone(wishes));
            return Ok(false);
        }
        self.known().leads = !self.setup().is_standby()?;
        let path = self.setup().data_dir.join("postgresql.conf");
        let (main, hba, ident) = (files::read_bytes(&path)?, self.hba_rules()?, self.our_ident());
        self.wish(Arc::clone(wishes));
        if answer.is_err() {
            self.write_parameters(&self.wishes()).await?;
            if files::read_bytes(&path)? != main {
                self.reload()?;
            }
            return Ok(false);
        }
        if let Err(error) = self.put_wishes_in_force(by).await {
            files::write(path, main).await?;
            self.edit_hba(|rules| *rules = hba).await?;
            self.put_ident_back(ident).await?;
            // It may have loaded them, and take no session because of them. If it is gone, why says the error before.
            let _ = self.reload();
            let transient = is_transient(&error) || self.postmaster_pid().is_none();
            return if transient { Ok(false) } else { Err(error) };
        }
        let mut known = self.known();
        (known.taken, known.deferred) = (Arc::clone(wishes), false);
        Ok(true)
    }

    /// Whether a server would start with what this was made with; one that isn't there yet would.
    ///
    /// # Errors
    /// What PostgreSQL has against it, or if it can't be asked by the deadline.
    pub async fn validate_config(&self, by: Instant) -> Result<(), Error> {
        // What was adopted gets our files with its first start.
        if self.identity().is_none() || !files::is_there(&self.setup().data_dir.join(SOURCES))? {
            return Ok(());
        }
        self.check(&self.setup().wishes, by).await
    }

    /// Whether this version knows these parameters and their values. No data are needed for that, and nothing is written.
    ///
    /// # Errors
    /// What PostgreSQL has against them, or if it can't be asked by the deadline.
    pub async fn validate_parameters(&self, all: &DesiredConfig, by: Instant) -> Result<(), Error> {
        for wishes in [Some(all), all.primary.as_deref()].into_iter().flatten() {
            let lines = wishes.parameters.iter().map(|(name, value)| format!("{name} = {}\n", quoted(value)));
            // On a command line others would see them.
            let file = memfd_create(CANDIDATE, MemfdFlags::CLOEXEC).map_err(std::io::Error::from);
            let file = file.map_err(Error::io("make a file in memory"))?;
            let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
            std::fs::write(&path, lines.collect::<String>()).map_err(Error::io("write a file in memory"))?;
            // With -C first it answers root, too.
            let reader = self.setup().program("postgres").args(["-C", "port", "-D", "/", "-c"]);
            let said = reader.arg(format!("config_file={path}")).finish(by).await?;
            if !said.succeeded {
                let told = said.err.lines().filter_map(|line| Some(line.split_once(":  ")?.1));
                let told = told.filter(|line| !line.contains("configuration file"));
                let told: Vec<_> = told.filter_map(|line| line.split(" in file ").next()).collect();
                return Err(if told.is_empty() { said.into_error() } else { Error::Unfit(told.join("; ")) });
            }
        }
        Ok(())
    }

    /// With a mistake in its settings a server that runs goes on, and never starts again. So they are read by another one
    /// first, which ends before it touches anything.
    async fn check(&self, wishes: &DesiredConfig, by: Instant) -> Result<(), Error> {
        let (path, data_dir) = (self.setup().run_dir.join(CANDIDATE), &self.setup().data_dir);
        for wishes in [Some(wishes), wishes.primary.as_deref()].into_iter().flatten() {
            let text = self.setup().main_conf(
                wishes,
                &self.sockets(wishes).await,
                &format!("{}/", data_dir.display()),
                false,
            );
            files::write(path.clone(), text.into_bytes()).await?;
            let file = format!("config_file={}", path.display());
            let reader = self.setup().program("postgres").arg("-D").arg(data_dir);
            let there = reader.args(["-c", &file, "-C", "data_directory"]).run(by).await?;
            if there.trim_end() != data_dir.to_string_lossy() {
                // It would win over what the postmaster is told.
                let there = there.trim_end();
                return Err(Error::Unfit(format!("data_directory is set to {there}: remove that line")));
            }
        }
        Ok(())
    }

    async fn put_wishes_in_force(&self, by: Instant) -> Result<(), Error> {
        let wanted = Arc::clone(&self.known().wanted);
        let present = self.wishes();
        let other = if self.known().leads { Some(&wanted) } else { wanted.primary.as_ref() };
        if let Some(other) = other.filter(|other| other.pg_hba != present.pg_hba) {
            // A mistake in the other role's lines must not first show during a failover.
            let before = self.append_trial_hba(&other.pg_hba).await?;
            self.read_hba(before, by).await?;
        }
        self.write_wishes(&present).await?;
        self.read_hba(self.hba_head().lines().count(), by).await?;
        if !present.pg_ident.is_empty() && self.setup().has(Feature::IdentFileMappings) {
            self.read_ident(by).await?;
        }
        self.reload_and_check(by).await?;
        self.keep_lines().await;
        Ok(())
    }

    /// Has the server read the lines for clients that follow these, without going by them yet.
    async fn read_hba(&self, before: usize, by: Instant) -> Result<(), Error> {
        // Of a line that can be read there may be a warning. What follows a colon may be a secret of the line's.
        let included = self.included_file("hba_file");
        let question = format!(
            "SELECT string_agg(format('line %s: %s', coalesce(line_number || ' of ' || {included}, \
             (line_number - {before})::text), split_part(error, ': ', 1)), '; ') FROM pg_hba_file_rules \
             WHERE error IS NOT NULL AND type IS NULL AND (line_number > {before} OR {included} IS NOT NULL)"
        );
        let mistakes = self.row("check pg_hba", &question, by).await?;
        if let Some(mistakes) = mistakes.into_iter().next().flatten() {
            return Err(Error::Unfit(format!("pg_hba: {mistakes}")));
        }
        Ok(())
    }

    /// An SQL expression for the file that a rule is in; null for the main file, which `parameter` names.
    fn included_file(&self, parameter: &str) -> String {
        if self.setup().has(Feature::HbaIncludes) {
            format!("nullif(file_name, current_setting('{parameter}'))")
        } else {
            "NULL::text".to_owned()
        }
    }

    /// The same for `pg_ident.conf`. With mistakes in it a server would start.
    async fn read_ident(&self, by: Instant) -> Result<(), Error> {
        // A server that goes by a file elsewhere needs another start.
        let path = literal(&self.setup().ident_path().to_string_lossy());
        let included = self.included_file("ident_file");
        let question = format!(
            "SELECT string_agg(format('line %s: %s', coalesce(line_number || ' of ' || {included}, \
             (line_number - 1)::text), split_part(error, ': ', 1)), '; ') \
             FROM pg_ident_file_mappings WHERE error IS NOT NULL AND current_setting('ident_file') = {path}"
        );
        let mistakes = self.row("check pg_ident", &question, by).await?;
        if let Some(mistakes) = mistakes.into_iter().next().flatten() {
            return Err(Error::Unfit(format!("pg_ident: {mistakes}")));
        }
        Ok(())
    }

    /// The settings that wait for a restart, by name with `old_value` and `new_value`; null if none does.
    ///
    /// # Errors
    /// If it can't be asked by the deadline.
    pub async fn pending_restart(&self, by: Instant) -> Result<Value, Error> {
        let row = self.row("ask what waits for a restart", PENDING, by).await?;
        let pending = row.into_iter().next().flatten();
        Ok(pending.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default())
    }
}

/// Whether the server was busy, starting or stopping (SQLSTATE classes 53, 55 and 57), rather than refusing a change.
fn is_transient(error: &Error) -> bool {
    match error {
        Error::Sql { state: Some(state), .. } => {
            ["53", "55", "57"].iter().any(|class| state.starts_with(class))
        }
        other => matches!(other, Error::TimedOut(_) | Error::Sql { .. }),
    }
}
