//! Parameters such as `max_connections`, which must be at least as high on a standby as on its primary.
//!
//! With lower values PostgreSQL refuses to start, or pauses replay and shuts down when promoted
//! ("insufficient parameter settings"). A standby records the primary's values in `pg_control` when it
//! replays them.

use crate::datadir::control::{LIMITS, LimitValues};
use crate::error::Error;
use crate::handle::Postgres;
use crate::settings::Settings;
use std::ffi::OsString;
use tokio::time::Instant;
use tokio::try_join;

/// Whether a hot standby needs at least its primary's value of this parameter.
pub fn is_hot_standby_limit(setting: &str) -> bool {
    LIMITS.iter().any(|(name, _)| *name == setting)
}

impl Settings {
    /// Command-line options that raise a standby's configured values to the primary's, where they are lower.
    pub(crate) async fn raised_limits(
        &self,
        minimum: &LimitValues,
        deadline: Instant,
    ) -> Result<Vec<OsString>, Error> {
        let reads = LIMITS.map(|(name, _)| {
            self.program("postgres").arg("-D").arg(&self.data_dir).args(["-C", name]).run(deadline)
        });
        let [a, b, c, d, e] = reads;
        let configured: [String; LIMITS.len()] = try_join!(a, b, c, d, e)?.into();
        let mut options = Vec::new();
        for (((name, _), minimum), configured) in LIMITS.into_iter().zip(minimum).zip(&configured) {
            if configured.trim().parse::<u64>().is_ok_and(|configured| configured < *minimum) {
                let configured = configured.trim();
                tracing::warn!(
                    parameter = name,
                    configured = configured,
                    primary = minimum,
                    "the configured value is lower than the primary's; starting the standby with the primary's value"
                );
                options.extend(["-c".into(), format!("{name}={minimum}").into()]);
            }
        }
        Ok(options)
    }
}

impl Postgres {
    /// Whether the running standby has lower limits than its primary, which stops its replay.
    ///
    /// # Errors
    /// If the server or `pg_control` cannot be read by the deadline.
    pub async fn has_insufficient_limits(&self, deadline: Instant) -> Result<bool, Error> {
        let minimum = self.setup().control(deadline).await?.limits;
        let columns = LIMITS.map(|(name, _)| format!("current_setting('{name}')")).join(", ");
        let configured =
            self.row("read the hot standby limits", &format!("SELECT {columns}"), deadline).await?;
        let configured = configured.iter().map(|configured| configured.as_deref()?.parse::<u64>().ok());
        Ok(configured
            .zip(minimum)
            .any(|(configured, minimum)| configured.is_some_and(|configured| configured < minimum)))
    }
}
