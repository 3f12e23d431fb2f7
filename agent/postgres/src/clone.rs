//! Cloning another member with `pg_basebackup`.

use crate::data::{IDENTITY, MAKING, SIGNAL, UNKEPT, hear_copied};
use crate::progress::KeepAlive;
use crate::wal::write_ancestors;
use crate::{Error, Instant, Postgres, Upstream, files, slot_name};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::path::Path;

impl Postgres {
    /// Copies the data directory of another member, to be started as a standby.
    ///
    /// This member's slot on the source retains WAL from the start of the clone until the standby streams.
    ///
    /// # Errors
    /// If a data directory exists, or `pg_basebackup` fails or stalls. No data directory is created then.
    pub async fn clone_from(&self, source: &Upstream, identity: &Value, by: Instant) -> Result<(), Error> {
        match self.clone_once(source, identity, true, by).await {
            // With a small max_slot_wal_keep_size the backup's own checkpoint invalidates the slot, and PostgreSQL 18
            // refuses to stream from an invalidated slot.
            Err(Error::Program { words, .. }) if words.contains("wal_removed") => {
                tracing::warn!(
                    "the source invalidated this member's slot; cloning without it. Raise max_slot_wal_keep_size"
                );
                let drop = format!("DROP_REPLICATION_SLOT \"{}\"", slot_name(&self.setup().name));
                if let Err(error) = self.setup().replication_command(source, &drop, by).await {
                    tracing::debug!(%error, "could not drop the invalidated slot");
                }
                self.clone_once(source, identity, false, by).await
            }
            result => result,
        }
    }

    async fn clone_once(
        &self,
        source: &Upstream,
        identity: &Value,
        use_slot: bool,
        by: Instant,
    ) -> Result<(), Error> {
        let settings = self.setup();
        let new = self.new_dir(by).await?;
        let options = settings.with_wal_dir(&settings.basebackup, &settings.initdb)?;
        settings.write_passfile()?;
        let places = self.places_for(source, by).await?;
        files::replace(&new.with_file_name(MAKING), json!(places).to_string().as_bytes())?;
        let has_slot = use_slot
            && self.reserve_slot(source, by).await
            && !options.iter().any(|option| option == "--no-slot");
        // Without either option it creates a temporary slot, and fails if none is free.
        let slot =
            if has_slot { format!("--slot={}", slot_name(&settings.name)) } else { "--no-slot".to_owned() };
        let backup = settings.program("pg_basebackup").arg("-D").arg(&new);
        let backup = backup.args(["-X", "stream", "--checkpoint=fast", "--no-password", "--progress", &slot]);
        let backup = backup.arg("-d").arg(settings.transfer_conninfo("is copied", source)).args(options);
        let mut work = self.begin("copy from another member");
        let checkpoint = self.await_source_checkpoint(source, &new, work.keep_alive(), by);
        tokio::select! {
            biased;
            ended = backup.watch(&mut work, by, hear_copied) => ended?.success()?,
            never = checkpoint => match never {},
        }
        for inherited in [IDENTITY, UNKEPT, "postmaster.pid", "postmaster.opts", "recovery.signal"] {
            files::remove(&new.join(inherited))?;
        }
        files::replace(&new.join(SIGNAL), b"")?;
        write_ancestors(&new.join("pg_wal"))?;
        self.finish(&new, identity)
    }

    /// PostgreSQL reports no progress for the checkpoint that starts a backup, and a retry would wait for another one.
    /// Until the first data arrives, each reply from the source therefore counts as progress.
    async fn await_source_checkpoint(
        &self,
        source: &Upstream,
        target: &Path,
        work: KeepAlive,
        by: Instant,
    ) -> Infallible {
        loop {
            tokio::time::sleep(self.setup().stall / 6).await;
            let is_waiting = self.progress().is_some_and(|progress| progress.total_bytes.is_none());
            // pg_basebackup creates this directory after the checkpoint, before its first progress report.
            let has_started = target.join("pg_wal/archive_status").exists();
            if is_waiting && !has_started && self.setup().identify(source, by).await.is_ok() {
                work.touch();
            }
        }
    }
}
