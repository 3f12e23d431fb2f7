//! Cloning another member with `pg_basebackup`.

use crate::datadir::backup::remove_inherited;
use crate::datadir::timelines::write_ancestors;
use crate::datadir::transit::{create_staged_dir, is_vacant};
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::{STAGING_MARKER, STANDBY_SIGNAL};
use crate::server::config::sources::slot_name;
use crate::settings::Settings;
use crate::settings::Upstream;
use crate::util::dirs::is_empty;
use crate::util::files;
use crate::util::progress::{KeepAlive, track_copy_progress};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for listing the source's tablespaces. A healthy source answers immediately.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

const TABLESPACES_QUERY: &str = "\
SELECT coalesce(json_agg(pg_tablespace_location(oid)), '[]') FROM pg_tablespace
 WHERE pg_tablespace_location(oid) LIKE '/%'";

impl Postgres {
    /// Copies the data directory of another member, to be started as a standby.
    ///
    /// This member's slot on the source retains WAL from the start of the clone until the standby streams.
    ///
    /// # Errors
    /// If a data directory exists, or `pg_basebackup` fails or stalls. No data directory is created then.
    pub async fn clone_from(
        &self,
        source: &Upstream,
        identity: &Value,
        deadline: Instant,
    ) -> Result<(), Error> {
        match self.clone_once(source, identity, true, deadline).await {
            // With a small max_slot_wal_keep_size the backup's own checkpoint invalidates the slot, and PostgreSQL 18
            // refuses to stream from an invalidated slot.
            Err(Error::Program { words, .. }) if words.contains("wal_removed") => {
                tracing::warn!(
                    "the source invalidated this member's slot; cloning without it. Raise max_slot_wal_keep_size"
                );
                let drop = format!("DROP_REPLICATION_SLOT \"{}\"", slot_name(&self.setup().name));
                if let Err(error) = self.setup().replication_command(source, &drop, deadline).await {
                    tracing::debug!(%error, "could not drop the invalidated slot");
                }
                self.clone_once(source, identity, false, deadline).await
            }
            result => result,
        }
    }

    /// Copies a server of another cluster. No slot is created there, because nothing would ever drop it.
    ///
    /// # Errors
    /// As for [`clone_from`](Postgres::clone_from).
    pub async fn clone_from_remote(
        &self,
        source: &Upstream,
        identity: &Value,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.clone_once(source, identity, false, deadline).await
    }

    async fn clone_once(
        &self,
        source: &Upstream,
        identity: &Value,
        use_slot: bool,
        deadline: Instant,
    ) -> Result<(), Error> {
        let settings = self.setup();
        let new = self.create_staging_dir(deadline).await?;
        let mut options = settings.with_wal_dir(&settings.basebackup, &settings.initdb)?;
        settings.write_passfile()?;
        let mut locations = source_tablespaces(&self.setup(), source, deadline).await?;
        for location in &mut locations {
            // `pg_basebackup` refuses a location with `lost+found` or a work directory.
            if !is_empty(location)? {
                let staged = create_staged_dir(location)?;
                let [old, new] = [&*location, &staged].map(|it| it.to_string_lossy().replace('=', "\\="));
                options.push(format!("--tablespace-mapping={old}={new}"));
                *location = staged;
            }
        }
        files::replace(&new.with_file_name(STAGING_MARKER), json!(locations).to_string().as_bytes())?;
        let has_slot = use_slot
            && self.reserve_slot(source, deadline).await
            && !options.iter().any(|option| option == "--no-slot");
        // Without `--slot` or `--no-slot`, `pg_basebackup` creates a temporary slot, and fails if none is
        // free.
        let slot =
            if has_slot { format!("--slot={}", slot_name(&settings.name)) } else { "--no-slot".to_owned() };
        let backup = settings.program("pg_basebackup").arg("-D").arg(&new);
        let backup = backup.args(["-X", "stream", "--checkpoint=fast", "--no-password", "--progress", &slot]);
        let backup = backup.arg("-d").arg(settings.transfer_conninfo("is copied", source)).args(options);
        let mut tracker = self.track("copy from another member");
        let checkpoint = self.await_source_checkpoint(source, &new, tracker.keep_alive(), deadline);
        tokio::select! {
            biased;
            ended = backup.watch(&mut tracker, deadline, track_copy_progress) => ended?.success()?,
            never = checkpoint => match never {},
        }
        remove_inherited(&new)?;
        files::replace(&new.join(STANDBY_SIGNAL), b"")?;
        write_ancestors(&new.join("pg_wal"))?;
        settings.restore_credentials(&new, &settings.data_dir)?;
        self.setup().install_data_dir(&new, identity)
    }

    /// PostgreSQL reports no progress for the checkpoint that starts a backup, and a retry would wait for another one.
    /// Until the first data arrives, each reply from the source therefore counts as progress.
    async fn await_source_checkpoint(
        &self,
        source: &Upstream,
        target: &Path,
        tracker: KeepAlive,
        deadline: Instant,
    ) -> Infallible {
        loop {
            tokio::time::sleep(self.setup().stall / 6).await;
            let is_waiting = self.progress().is_some_and(|progress| progress.total_bytes.is_none());
            // pg_basebackup creates this directory after the checkpoint, before its first progress report.
            let has_started = target.join("pg_wal/archive_status").exists();
            if is_waiting && !has_started && self.setup().identify(source, deadline).await.is_ok() {
                tracker.touch();
            }
        }
    }
}

/// The source's tablespace locations. Fails if one of them is not empty on this host, before the source
/// starts a backup.
async fn source_tablespaces(
    settings: &Settings,
    source: &Upstream,
    deadline: Instant,
) -> Result<Vec<PathBuf>, Error> {
    let deadline = deadline.min(Instant::now() + LIST_TIMEOUT);
    let locations = match settings.query(source, TABLESPACES_QUERY, deadline).await {
        Ok(output) => serde_json::from_str(&output).ok(),
        // A clone needs only a replication connection, so it can succeed without SQL access.
        Err(error) => {
            tracing::warn!(%error, "could not list the tablespaces of the source; cloning anyway");
            None
        }
    };
    let locations: Vec<PathBuf> = locations.unwrap_or_default();
    for location in &locations {
        if !is_vacant(location)? {
            return Err(Error::Unfit(format!(
                "cannot clone: the source has a tablespace at {0}, and {0} is \
                     not empty on this host; move its contents away",
                location.display()
            )));
        }
    }
    Ok(locations)
}
