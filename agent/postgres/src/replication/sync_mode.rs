//! Changes the synchronous standbys of a running primary, and verifies that the change is in effect.
//!
//! A new value of `synchronous_standby_names` is not yet in effect when a session shows it. Each WAL sender
//! releases waiting commits according to the value that it read last, and the checkpointer tells the backends
//! whether commits wait at all. Each of these processes reloads at its own pace.

use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::parse_named_lsns;
use crate::process::postmaster::{UrgentPoll, step_deadline};
use crate::server::config::sync_standbys::{Form, SyncStandbys, requires_sync_standbys, senders_agree};
use crate::sql::Sessions;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between checks that the required standbys are still connected.
const STANDBY_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The replay LSN of each streaming standby, if the configuration files make commits wait for replay. The agent's own
/// session overrides `synchronous_commit`, so it cannot show the server's value.
const REPLAY_POSITIONS: &str = "\
SELECT string_agg(application_name || '=' || replay_lsn::text, E'\\n')
  FROM pg_stat_get_wal_senders() AS sender JOIN pg_stat_get_activity(NULL) USING (pid)
 WHERE sender.state = 'streaming'
   AND EXISTS (SELECT FROM pg_show_all_file_settings()
                WHERE lower(name) = 'synchronous_commit' AND applied AND lower(setting) = 'remote_apply')";

impl Postgres {
    /// Sets the synchronous standbys, and returns once every server process uses the new setting.
    ///
    /// # Errors
    /// If that is not verified by the deadline, as when two standbys have the same name, or if a required
    /// standby disconnects meanwhile. Some processes may use the old setting and some the new one then.
    pub async fn set_sync_standbys(&self, required: &SyncStandbys, deadline: Instant) -> Result<(), Error> {
        if *required != SyncStandbys::block_all() {
            self.hba.allow_clients(true).await?;
        } else if SyncStandbys::read(&current_standby_names(&self.sql, deadline).await?).as_ref()
            == Some(required)
        {
            // The agent that promoted this server may have died before it terminated the read-only sessions.
            self.hba.allow_clients(false).await?;
            self.terminate_clients(true, deadline).await?;
        } else {
            self.hba.allow_clients(false).await?;
        }
        tokio::select! {
            done = self.apply_and_verify(required, deadline) => done,
            () = self.standbys_lost(required, deadline) => {
                Err(Error::Unfit("a synchronous standby disconnected while it was being enabled".to_owned()))
            }
        }
    }

    /// Returns when the number of connected standbys falls below the required one. Commits would otherwise
    /// stay blocked until the verification times out.
    async fn standbys_lost(&self, required: &SyncStandbys, deadline: Instant) {
        let mut had_enough = false;
        loop {
            if let Ok(status) = self.probe(step_deadline(deadline)).await {
                let counted = |name: &&String| required.members.contains(*name);
                let enough = status.followers.keys().filter(counted).count() >= required.needed;
                if had_enough && !enough {
                    return;
                }
                had_enough |= enough;
            }
            tokio::time::sleep(STANDBY_POLL_INTERVAL).await;
        }
    }

    async fn apply_and_verify(&self, required: &SyncStandbys, deadline: Instant) -> Result<(), Error> {
        let current = current_standby_names(&self.sql, deadline).await?;
        // A value in the shifted form is left over from an unfinished change, so it does not prove that all
        // backends know that commits must wait.
        let before = SyncStandbys::read(&current).filter(|before| before.text(Form::Shifted) != current);
        let waited = before.is_some() && requires_sync_standbys(&self.setup().data_dir);
        // If the old and new members are disjoint, every priority changes, so no intermediate step is needed.
        let priorities_change = before.is_some_and(|before| before.members.is_disjoint(&required.members));
        if required.needed > 0 && !(waited && priorities_change) {
            self.apply_form(required, Form::Shifted, deadline).await?;
            if !waited {
                // Force a checkpoint, so that the checkpointer reloads its configuration and tells the
                // backends that commits must wait.
                self.checkpoint(deadline).await?;
            }
        }
        self.apply_form(required, required.form(self.setup().chosen), deadline).await?;
        if required.needed == 0 && self.setup().ends_synchronous {
            self.setup().clear_sync_conf().await?;
            self.postmaster.reload()?;
        }
        Ok(())
    }

    /// Applies the replication mode to a running server that may have been configured for another mode. The
    /// synchronous standbys of a primary that stays in synchronous mode are not changed.
    ///
    /// # Errors
    /// If the server does not answer by the deadline, or a file cannot be written.
    pub async fn adopt_sync_mode(&self, deadline: Instant) -> Result<(), Error> {
        let in_recovery = self.written_timeline(deadline).await?.is_none();
        let current = current_standby_names(&self.sql, deadline).await?;
        let blocks_all = SyncStandbys::read(&current) == Some(SyncStandbys::block_all());
        self.hba.allow_clients(in_recovery || !self.setup().synchronous || !blocks_all).await?;
        if !self.setup().synchronous {
            self.setup().write_sync_conf("", "").await?;
        } else if in_recovery && !current.starts_with("ANY ") {
            self.setup().write_sync_conf(&SyncStandbys::block_all().text(Form::Shifted), "").await?;
        }
        self.postmaster.reload()
    }

    /// The end of the replayed WAL of each streaming standby, by `application_name`. Empty unless the server runs with
    /// `synchronous_commit = remote_apply`.
    ///
    /// # Errors
    /// If the server does not answer by the deadline.
    pub async fn remote_apply_positions(&self, deadline: Instant) -> Result<BTreeMap<String, u64>, Error> {
        let lines = self.sql.value("read the replay positions of the standbys", REPLAY_POSITIONS, deadline);
        Ok(parse_named_lsns(&lines.await?))
    }

    async fn apply_form(&self, required: &SyncStandbys, form: Form, deadline: Instant) -> Result<(), Error> {
        let deadline = step_deadline(deadline);
        // A value from `ALTER SYSTEM` would override the agent's file.
        self.setup().clean_auto_conf().await?;
        // Disable `restart_after_crash`: after an automatic restart, clients would see commits that no
        // standby has confirmed.
        self.setup().write_sync_conf(&required.text(form), "restart_after_crash = off\n").await?;
        self.postmaster.reload_and_wait(deadline).await?;
        let poll = UrgentPoll::start();
        while !is_in_effect(&self.sql, required, form, deadline).await? {
            poll.wait(deadline, "apply synchronous_standby_names").await?;
        }
        Ok(())
    }
}

async fn current_standby_names(sql: &Sessions, deadline: Instant) -> Result<String, Error> {
    sql.setting("synchronous_standby_names", step_deadline(deadline)).await
}

async fn is_in_effect(
    sql: &Sessions,
    required: &SyncStandbys,
    form: Form,
    deadline: Instant,
) -> Result<bool, Error> {
    let query = "SELECT current_setting('synchronous_standby_names'), \
                    (SELECT string_agg(sync_priority || '=' || application_name, E'\\n') \
                     FROM pg_stat_get_wal_senders() JOIN pg_stat_get_activity(NULL) USING (pid))";
    let sql_deadline = if required.needed == 0 { sql.brief_deadline(deadline) } else { deadline };
    match sql.row("check synchronous_standby_names", query, sql_deadline).await {
        Ok(row) => {
            let column = |at: usize| row.get(at).unwrap_or_default();
            Ok(column(0) == required.text(form) && senders_agree(required, form, column(1)))
        }
        // If no standby is required, the WAL senders need not be checked, because no guarantee depends on
        // when they read the empty list.
        Err(_) if required.needed == 0 => Ok(current_standby_names(sql, deadline).await?.is_empty()),
        Err(error) => Err(error),
    }
}
