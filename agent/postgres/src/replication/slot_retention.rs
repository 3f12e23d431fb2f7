//! Reports how much WAL replication slots retain, and advances or drops slots. The caller decides when.

use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{format_lsn, parse_lsn};
use crate::process::postmaster::wait;
use crate::settings::Upstream;
use crate::util::quoting::literal;
use rustix::fs::statvfs;
use serde::Deserialize;
use std::collections::BTreeMap;
use tokio::time::Instant;

const LOCAL: &str = "\
SELECT json_build_object(
  'redo', (SELECT redo_lsn - '0/0' FROM pg_control_checkpoint()),
  'end', CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END - '0/0',
  'segment', (SELECT bytes_per_wal_segment FROM pg_control_init()),
  'slots', (SELECT coalesce(json_agg(json_build_object(
                     'name', slot_name, 'physical', slot_type = 'physical', 'active', active,
                     'restart_lsn', restart_lsn - '0/0', 'has_xmin', xmin IS NOT NULL OR catalog_xmin IS NOT NULL)), '[]')
              FROM pg_replication_slots WHERE NOT temporary AND restart_lsn IS NOT NULL))";

const REMOTE: &str = "SELECT slot_name, restart_lsn FROM pg_replication_slots \
                      WHERE slot_type = 'physical' AND restart_lsn IS NOT NULL";

/// The local slots that retain WAL.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct SlotReport {
    /// The redo point of the last checkpoint or restartpoint. Later WAL is kept without any slot.
    pub redo: u64,
    /// The end of the WAL; on a standby, of the replayed WAL.
    pub end: u64,
    /// Bytes in a WAL segment.
    pub segment: u64,
    /// Free bytes on the file system of `pg_wal`.
    #[serde(skip)]
    pub free: u64,
    /// The slots, including those of users.
    pub slots: Vec<SlotState>,
}

/// One replication slot.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct SlotState {
    /// The slot's name.
    pub name: String,
    /// The slot is physical, not logical.
    pub physical: bool,
    /// A consumer is connected.
    pub active: bool,
    /// The oldest WAL position that the slot retains.
    pub restart_lsn: u64,
    /// The slot holds back `VACUUM`.
    pub has_xmin: bool,
}

impl Postgres {
    /// Reads the state of the local slots.
    ///
    /// # Errors
    /// If the server or the file system cannot be queried.
    pub async fn slot_report(&self, deadline: Instant) -> Result<SlotReport, Error> {
        let report = serde_json::from_str(&self.sql.value("read the slots", LOCAL, deadline).await?);
        let report = report.map_err(|why| Error::io("read the slots")(why.into()))?;
        let wal = self.setup().wal_dir();
        let volume = primacy_os::spawn_blocking(move || Ok(statvfs(&wal)?)).await;
        let volume = volume.unwrap_or_else(|panic| Err(panic.into()));
        let volume = volume.map_err(Error::io("read the free space of pg_wal"))?;
        Ok(SlotReport { free: volume.f_bavail * volume.f_frsize, ..report })
    }

    /// The `restart_lsn` of each physical slot on another member.
    ///
    /// # Errors
    /// If it cannot be queried.
    pub async fn source_slots(
        &self,
        source: &Upstream,
        deadline: Instant,
    ) -> Result<BTreeMap<String, u64>, Error> {
        let rows = self.setup().query(source, REMOTE, deadline).await?;
        let rows = rows.lines().filter_map(|row| row.split_once('|'));
        Ok(rows.filter_map(|(name, lsn)| Some((name.to_owned(), parse_lsn(lsn)?))).collect())
    }

    /// Advances an idle physical slot, at most to the end of the replayed WAL.
    ///
    /// # Errors
    /// If the statement fails.
    pub async fn advance_slot(&self, slot: &str, lsn: u64, deadline: Instant) -> Result<(), Error> {
        let replayed = "CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() END";
        let target = format!("LEAST('{}'::pg_lsn, {replayed})", format_lsn(lsn));
        let sql = format!(
            "SELECT pg_replication_slot_advance(slot_name, {target}) {} AND NOT active AND restart_lsn < {target}",
            from_slot(slot)
        );
        self.sql.execute("advance a slot", &sql, deadline).await
    }

    /// Drops a physical slot, disconnecting its consumer. The next checkpoint removes its WAL.
    ///
    /// # Errors
    /// If it cannot be dropped by the deadline.
    pub async fn release_slot(&self, slot: &str, deadline: Instant) -> Result<(), Error> {
        const OBJECT_IN_USE: &str = "55006";
        let from = from_slot(slot);
        let sql = format!(
            "SELECT pg_terminate_backend(active_pid), pg_sleep(0.005) {from} AND active; \
             SELECT pg_drop_replication_slot(slot_name) {from}"
        );
        loop {
            match self.sql.execute("drop a slot", &sql, deadline).await {
                Err(Error::Sql { state: Some(state), .. }) if state == OBJECT_IN_USE => {
                    wait(deadline, "drop a slot").await?
                }
                result => return result,
            }
        }
    }
}

fn from_slot(slot: &str) -> String {
    format!("FROM pg_replication_slots WHERE slot_type = 'physical' AND slot_name = {}", literal(slot))
}
