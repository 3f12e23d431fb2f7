//! Limits that a standby can't have lower than the primary whose WAL it replays: PostgreSQL refuses to start, or stops
//! replaying, and ends when it is promoted ("insufficient parameter settings", hazard K01). What the primary has is in
//! `pg_control` since it said so in the WAL.

use crate::{Error, Instant, Postgres, Settings};
use std::ffi::OsString;
use tokio::try_join;

/// Their names, and what `pg_controldata` calls them.
pub(crate) const LIMITS: [(&str, &str); 5] = [
    ("max_connections", "max_connections setting"),
    ("max_worker_processes", "max_worker_processes setting"),
    ("max_wal_senders", "max_wal_senders setting"),
    ("max_prepared_transactions", "max_prepared_xacts setting"),
    ("max_locks_per_transaction", "max_locks_per_xact setting"),
];

/// Whether this setting is one of them.
pub fn is_hot_standby_limit(setting: &str) -> bool {
    LIMITS.iter().any(|(name, _)| *name == setting)
}

/// How high each of [`LIMITS`] has to be.
pub(crate) type Least = [u64; LIMITS.len()];

impl Settings {
    /// Options for a standby that raise what its files say too low.
    pub(crate) async fn raised(&self, least: &Least, by: Instant) -> Result<Vec<OsString>, Error> {
        let asked = LIMITS.map(|(name, _)| {
            self.program("postgres").arg("-D").arg(&self.data_dir).args(["-C", name]).run(by)
        });
        let [a, b, c, d, e] = asked;
        let set: [String; LIMITS.len()] = try_join!(a, b, c, d, e)?.into();
        let mut options = Vec::new();
        for (((name, _), least), set) in LIMITS.into_iter().zip(least).zip(&set) {
            if set.trim().parse::<u64>().is_ok_and(|set| set < *least) {
                let set = set.trim();
                tracing::warn!("{name} = {set} is lower than the primary's, so this standby has {least}");
                options.extend(["-c".into(), format!("{name}={least}").into()]);
            }
        }
        Ok(options)
    }
}

impl Postgres {
    /// Whether the running standby has lower limits than its primary, so that it replays no more.
    ///
    /// # Errors
    /// If it can't be asked, or `pg_control` not be read, by the deadline.
    pub async fn has_insufficient_limits(&self, by: Instant) -> Result<bool, Error> {
        let least = self.setup().control(by).await?.least;
        let columns = LIMITS.map(|(name, _)| format!("current_setting('{name}')")).join(", ");
        let set = self.row("ask for its limits", &format!("SELECT {columns}"), by).await?;
        let set = set.iter().map(|set| set.as_deref()?.parse::<u64>().ok());
        Ok(set.zip(least).any(|(set, least)| set.is_some_and(|set| set < least)))
    }
}
