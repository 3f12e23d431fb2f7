//! What the user may change while the server runs.

use crate::config::{literal, quoted};
use crate::process::wait;
use crate::sources::SOURCES;
use crate::{Error, Feature, Instant, Postgres, files};
use rustix::fs::{MemfdFlags, memfd_create};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::SystemTime;

/// In the run directory: where other settings are looked at before they count.
const CANDIDATE: &str = "postgresql.candidate.conf";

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
pub struct Wishes {
    /// Its settings.
    pub parameters: BTreeMap<String, String>,
    /// Lines for `pg_hba.conf`.
    pub pg_hba: Vec<String>,
    /// Lines for `pg_ident.conf`. Without any a file that isn't ours stays as it is.
    pub pg_ident: Vec<String>,
    /// What counts in the place of all this while it leads.
    pub primary: Option<Arc<Wishes>>,
}

/// What the user has wanted.
#[derive(Debug, Default)]
pub(crate) struct Known {
    /// Last, and for the next start.
    pub wanted: Arc<Wishes>,
    /// What a server has taken: it counts again if another one is refused.
    pub taken: Arc<Wishes>,
    /// Lines for clients with which a server didn't start ([`fallback`](crate::fallback)).
    pub rejected: Option<Vec<String>>,
    /// It leads, or begins to.
    pub leads: bool,
    /// Clients aren't let in yet ([`admission`](crate::admission)).
    pub closed: bool,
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
    pub(crate) fn wishes(&self) -> Arc<Wishes> {
        let known = self.known();
        let primary = known.wanted.primary.as_ref().filter(|_| known.leads);
        Arc::clone(primary.unwrap_or(&known.wanted))
    }

    /// Goes by what is wanted of a primary from now on; if PostgreSQL doesn't take that, by what is wanted of all members.
    ///
    /// # Errors
    /// If it can't be asked by the deadline.
    pub async fn lead(&self, by: Instant) -> Result<(), Error> {
        let _alone = self.taking.lock().await;
        let wanted = Arc::clone(&self.known().wanted);
        if wanted.primary.is_none() {
            return Ok(());
        }
        let taken = self.take(&wanted, by).await;
        // One that is gone has refused nothing.
        if let Err(why @ (Error::Unfit(_) | Error::Program { .. })) = &taken
            && self.postmaster().is_some()
        {
            tracing::error!(%why, "a primary's own settings don't count");
            // With them PostgreSQL wouldn't start again.
            let without = Arc::new(Wishes { primary: None, ..Wishes::clone(&wanted) });
            let mut known = self.known();
            (known.wanted, known.taken) = (Arc::clone(&without), without);
            return Ok(());
        }
        taken
    }

    /// What was wished last, for both roles.
    pub fn wanted(&self) -> Wishes {
        Wishes::clone(&self.known().wanted)
    }

    /// Whether just these wishes count already.
    pub fn has_taken(&self, wishes: &Wishes) -> bool {
        let known = self.known();
        *known.taken == *wishes && *known.wanted == *wishes
    }

    /// Whether a server runs whose files were written for other wishes, by an earlier agent.
    pub async fn goes_by_others(&self) -> bool {
        if self.postmaster().is_none() || self.identity().is_none() {
            return false;
        }
        let (settings, wishes) = (&self.settings, self.wishes());
        let main = settings.main_conf(&wishes, &self.sockets(&wishes).await, "");
        let says = |name, text: String| files::says(&settings.data_dir.join(name), &text);
        let ident = self.our_ident().unwrap_or_default();
        !(says("postgresql.conf", main)
            && says("pg_hba.conf", settings.hba_conf(&wishes, self.is_closed()))
            && ident.lines().skip(1).eq(&wishes.pg_ident))
    }

    fn wish(&self, wishes: Arc<Wishes>) {
        self.known().wanted = wishes;
    }

    /// Puts other wishes in force, for each later start, too. What can only change with a restart waits for one. Says whether a
    /// server runs that has taken them; without one they are kept for the next start, and lines for clients unchecked.
    ///
    /// # Errors
    /// If PostgreSQL doesn't take them, or can't be asked by the deadline. All is as it was then.
    pub async fn reconfigure(&self, wishes: Wishes, by: Instant) -> Result<bool, Error> {
        const LIBRARY: &str = "archive_library";
        let _alone = self.taking.lock().await;
        if wishes.parameters.contains_key(LIBRARY) && !self.settings.wishes.parameters.contains_key(LIBRARY) {
            let why = format!("{LIBRARY}: needs another start of the agent, which holds it back on standbys");
            return Err(Error::Unfit(why));
        }
        self.known().usual_sockets = None;
        if self.postmaster().is_none() {
            self.try_parameters(&wishes, by).await?;
            // Nothing is written where a copy may just be made or mended.
            self.wish(Arc::new(wishes));
            return Ok(false);
        }
        if self.identity().is_none() {
            return Err(Error::Unfit("the PostgreSQL that runs there isn't this agent's".to_owned()));
        }
        let wishes = Arc::new(wishes);
        match self.take(&wishes, by).await {
            Ok(()) => self.known().taken = wishes,
            // Nobody has refused them.
            Err(error) if error.is_starting() => {
                self.wish(wishes);
                return Ok(false);
            }
            Err(error) => {
                let before = Arc::clone(&self.known().taken);
                self.wish(before);
                return Err(error);
            }
        }
        Ok(true)
    }

    /// Leaves the files as they were if the server refuses these: with a mistake in them it takes nothing any more.
    async fn take(&self, wishes: &Arc<Wishes>, by: Instant) -> Result<(), Error> {
        self.check(wishes, by).await?;
        self.known().leads = self.written_timeline(by).await?.is_some();
        let paths = ["postgresql.conf", "pg_hba.conf"].map(|name| self.settings.data_dir.join(name));
        let before = (files::read(&paths[0])?, files::read(&paths[1])?);
        let ident = self.our_ident();
        self.wish(Arc::clone(wishes));
        let taken = self.put_wishes_in_force(by).await;
        if taken.is_err()
            && let (Some(main), Some(hba)) = before
        {
            let [main_path, _] = paths;
            files::write(main_path, main.into_bytes()).await?;
            self.write_hba(&hba).await?;
            self.put_ident_back(ident).await?;
            // It may have loaded them, and take no session because of them. If it is gone, why says the error before.
            let _ = self.reload();
        }
        taken
    }

    /// Whether a server would start with what this was made with; one that isn't there yet would.
    ///
    /// # Errors
    /// What PostgreSQL has against it, or if it can't be asked by the deadline.
    pub async fn fits(&self, by: Instant) -> Result<(), Error> {
        // What was adopted gets our files with its first start.
        if self.identity().is_none() || !files::is_there(&self.settings.data_dir.join(SOURCES))? {
            return Ok(());
        }
        self.check(&self.settings.wishes, by).await
    }

    /// Whether this version knows these parameters and their values. No data are needed for that, and nothing is written.
    ///
    /// # Errors
    /// What PostgreSQL has against them, or if it can't be asked by the deadline.
    pub async fn try_parameters(&self, all: &Wishes, by: Instant) -> Result<(), Error> {
        for wishes in [Some(all), all.primary.as_deref()].into_iter().flatten() {
            let lines = wishes.parameters.iter().map(|(name, value)| format!("{name} = {}\n", quoted(value)));
            // On a command line others would see them.
            let file = memfd_create(CANDIDATE, MemfdFlags::CLOEXEC).map_err(std::io::Error::from);
            let file = file.map_err(Error::io("make a file in memory"))?;
            let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
            std::fs::write(&path, lines.collect::<String>()).map_err(Error::io("write a file in memory"))?;
            // With -C first it answers root, too.
            let reader = self.settings.program("postgres").args(["-C", "port", "-D", "/", "-c"]);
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
    async fn check(&self, wishes: &Wishes, by: Instant) -> Result<(), Error> {
        let (path, data_dir) = (self.settings.run_dir.join(CANDIDATE), &self.settings.data_dir);
        for wishes in [Some(wishes), wishes.primary.as_deref()].into_iter().flatten() {
            let text = self.settings.main_conf(
                wishes,
                &self.sockets(wishes).await,
                &format!("{}/", data_dir.display()),
            );
            files::write(path.clone(), text.into_bytes()).await?;
            let file = format!("config_file={}", path.display());
            let reader = self.settings.program("postgres").arg("-D").arg(data_dir);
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
            self.try_lines(&present, &other.pg_hba, by).await?;
        }
        self.write_wishes(&present).await?;
        self.read_hba(self.settings.hba_head(self.is_closed()).lines().count(), by).await?;
        if !present.pg_ident.is_empty() && self.settings.has(Feature::IdentFileMappings) {
            self.read_ident(by).await?;
        }
        let before = self.loaded_at(by).await?;
        self.reload()?;
        while self.loaded_at(by).await? == before {
            wait(by, "load the configuration").await?;
        }
        self.keep_lines().await;
        Ok(())
    }

    /// The lines for the other role are looked at, too: it may be taken when nobody has the time for mistakes. Somebody may load
    /// them by then, so they stand where no client comes to.
    async fn try_lines(&self, present: &Wishes, lines: &[String], by: Instant) -> Result<(), Error> {
        const NOBODY: &str = "local all all reject\nhost all all all reject\n\
                              local replication all reject\nhost replication all all reject\n";
        let text = self.settings.hba_conf(present, self.is_closed()) + NOBODY;
        let before = text.lines().count();
        let text = text + &lines.join("\n") + "\n";
        files::write(self.settings.data_dir.join("pg_hba.conf"), text.into_bytes()).await?;
        self.read_hba(before, by).await
    }

    /// Has the server read the lines for clients that follow these, without going by them yet.
    async fn read_hba(&self, before: usize, by: Instant) -> Result<(), Error> {
        // Of a line that can be read there may be a warning. What follows a colon may be a secret of the line's.
        let question = format!(
            "SELECT string_agg(format('line %s: %s', line_number - {before}, split_part(error, ': ', 1)), '; ') \
             FROM pg_hba_file_rules WHERE error IS NOT NULL AND type IS NULL AND line_number > {before}"
        );
        let mistakes = self.row("check pg_hba", &question, by).await?;
        if let Some(mistakes) = mistakes.into_iter().next().flatten() {
            return Err(Error::Unfit(format!("pg_hba: {mistakes}")));
        }
        Ok(())
    }

    /// The same for `pg_ident.conf`. With mistakes in it a server would start.
    async fn read_ident(&self, by: Instant) -> Result<(), Error> {
        // A server that goes by a file elsewhere needs another start.
        let path = literal(&self.settings.ident_path().to_string_lossy());
        let question = format!(
            "SELECT string_agg(format('line %s: %s', line_number - 1, split_part(error, ': ', 1)), '; ') \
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
