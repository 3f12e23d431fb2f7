//! Lists all replication slots of this server or of another member.

use crate::datadir::slot_file::StoredSlot;
use crate::error::Error;
use crate::handle::Postgres;
use crate::settings::Upstream;
use serde::Deserialize;
use tokio::time::Instant;

/// The columns that only some versions have are read through `to_jsonb`. Only a superuser may read `output_plugin_libraries`.
const QUERY: &str = "\
SELECT jsonb_build_object(
  'timeline', CASE WHEN NOT pg_is_in_recovery() THEN ('x' || left(pg_walfile_name(pg_current_wal_insert_lsn()), 8))::bit(32)::bigint END,
  'replayed', coalesce(pg_last_wal_replay_lsn() - '0/0', 0),
  'received', coalesce(pg_last_wal_receive_lsn() - '0/0', 0),
  'wal_level', current_setting('wal_level'),
  'has_sync_worker', coalesce(current_setting('sync_replication_slots', true) = 'on', false),
  'allowed_plugins', CASE WHEN current_setting('is_superuser') = 'on' THEN current_setting('output_plugin_libraries', true)
                       || (SELECT coalesce(string_agg(',' || split_part(setting, '=', 2), ''), '')
                             FROM pg_db_role_setting, unnest(setconfig) AS setting
                            WHERE starts_with(setting, 'output_plugin_libraries=')) END,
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
    /// `output_plugin_libraries`, followed by its values for single roles and databases. Older minor releases lack it.
    allowed_plugins: Option<String>,
    /// The slots, including those of users.
    pub slots: Vec<ListedSlot>,
}

/// One row of `pg_replication_slots`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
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

impl StoredSlot {
    /// Whether `copy` has the same database, plugin and `two_phase` option. It may be of an earlier slot with this name.
    pub fn decodes_like(&self, copy: &ListedSlot) -> bool {
        copy.database_oid.unwrap_or(0) == self.database_oid
            && copy.plugin.as_deref().unwrap_or("") == self.plugin
            && copy.two_phase == self.two_phase_lsn.is_some()
    }
}

impl SlotList {
    /// The slot with this name.
    pub fn get(&self, name: &str) -> Option<&ListedSlot> {
        self.slots.iter().find(|slot| slot.name == name)
    }

    /// Whether any consumer may use this output plugin. PostgreSQL compares the names exactly, including case and directory.
    pub fn allows_plugin(&self, plugin: &str) -> bool {
        let is_listed = |list: &String| list.split(',').any(|name| name.trim().trim_matches('"') == plugin);
        self.allowed_plugins.as_ref().is_none_or(is_listed)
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
        SlotList::parse(&self.sql.value("list the slots", QUERY, deadline).await?)
    }

    /// Lists the slots of another member.
    ///
    /// # Errors
    /// If it cannot be queried.
    pub async fn list_slots_on(&self, server: &Upstream, deadline: Instant) -> Result<SlotList, Error> {
        SlotList::parse(&self.setup().query(server, QUERY, deadline).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_of_an_earlier_slot_differs() {
        let slot = StoredSlot {
            name: "s".into(),
            is_logical: true,
            two_phase_lsn: None,
            restart_lsn: 1,
            database_oid: 5,
            plugin: "pgoutput".into(),
        };
        for (oid, plugin, is_same) in [(5, "pgoutput", true), (6, "pgoutput", false), (5, "wal2json", false)]
        {
            let copy = serde_json::json!({
                "name": "s", "database_oid": oid, "plugin": plugin,
                "active": false, "invalidated": false, "two_phase": false, "failover": true, "synced": true,
            });
            assert_eq!(slot.decodes_like(&serde_json::from_value(copy).unwrap()), is_same, "{oid} {plugin}");
        }
    }
}
