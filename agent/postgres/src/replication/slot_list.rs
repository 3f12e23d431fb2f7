//! Lists all replication slots of this server or of another member.

use crate::error::Error;
use crate::handle::Postgres;
use crate::settings::Upstream;
use serde::Deserialize;
use tokio::time::Instant;

/// The columns that only some versions have are read through `to_jsonb`.
const QUERY: &str = "\
SELECT jsonb_build_object(
  'timeline', CASE WHEN NOT pg_is_in_recovery() THEN ('x' || left(pg_walfile_name(pg_current_wal_insert_lsn()), 8))::bit(32)::bigint END,
  'replayed', coalesce(pg_last_wal_replay_lsn() - '0/0', 0),
  'received', coalesce(pg_last_wal_receive_lsn() - '0/0', 0),
  'wal_level', current_setting('wal_level'),
  'has_sync_worker', coalesce(current_setting('sync_replication_slots', true) = 'on', false),
  'slots', (SELECT coalesce(jsonb_agg(jsonb_build_object(
                     'name', slot_name, 'database', database, 'plugin', plugin, 'active', active, 'two_phase', two_phase,
                     'restart_lsn', restart_lsn - '0/0', 'confirmed_lsn', confirmed_flush_lsn - '0/0',
                     'catalog_xmin', catalog_xmin::text::bigint, 'database_oid', datoid::bigint,
                     'invalidated', coalesce(wal_status = 'lost' OR more ->> 'conflicting' = 'true', false)
                                    OR more ->> 'invalidation_reason' IS NOT NULL,
                     'failover', more @> '{\"failover\": true}', 'synced', more @> '{\"synced\": true}')), '[]')
              FROM pg_replication_slots AS slot, to_jsonb(slot) AS more WHERE NOT temporary))";

/// The persistent slots of a server.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct SlotList {
    /// The timeline of a primary; `None` for a server in recovery.
    pub timeline: Option<u32>,
    /// The end of the replayed WAL. After a promotion, this is where the new timeline begins.
    pub replayed: u64,
    /// The end of the WAL that a standby has received and flushed; 0 if it has not streamed since its start.
    pub received: u64,
    /// The `wal_level` in effect.
    pub wal_level: String,
    /// `sync_replication_slots` is on.
    pub has_sync_worker: bool,
    /// The slots, including those of users.
    pub slots: Vec<ListedSlot>,
}

/// One row of `pg_replication_slots`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct ListedSlot {
    /// The slot's name.
    pub name: String,
    /// The database of a logical slot.
    pub database: Option<String>,
    /// The OID of that database.
    pub database_oid: Option<u32>,
    /// The output plugin of a logical slot.
    pub plugin: Option<String>,
    /// A process is using it.
    pub active: bool,
    /// The oldest WAL position that it retains.
    pub restart_lsn: Option<u64>,
    /// The position that a logical consumer has confirmed. It is `None` while the slot is being created.
    pub confirmed_lsn: Option<u64>,
    /// The oldest transaction whose catalog rows it retains.
    pub catalog_xmin: Option<u32>,
    /// PostgreSQL has invalidated it.
    pub invalidated: bool,
    /// It decodes transactions at their `PREPARE`.
    pub two_phase: bool,
    /// It is a failover slot.
    pub failover: bool,
    /// It was synchronized from a primary.
    pub synced: bool,
}

impl SlotList {
    /// The slot with this name.
    pub fn get(&self, name: &str) -> Option<&ListedSlot> {
        self.slots.iter().find(|slot| slot.name == name)
    }

    fn parse(json: &str) -> Result<SlotList, Error> {
        serde_json::from_str(json).map_err(|why| Error::io("list the slots")(why.into()))
    }
}

impl Postgres {
    /// Lists the local slots.
    ///
    /// # Errors
    /// If the server does not answer by the deadline.
    pub async fn list_slots(&self, deadline: Instant) -> Result<SlotList, Error> {
        SlotList::parse(&self.value("list the slots", QUERY, deadline).await?)
    }

    /// Lists the slots of another member.
    ///
    /// # Errors
    /// If it cannot be queried.
    pub async fn list_slots_on(&self, server: &Upstream, deadline: Instant) -> Result<SlotList, Error> {
        SlotList::parse(&self.setup().query(server, QUERY, deadline).await?)
    }
}
