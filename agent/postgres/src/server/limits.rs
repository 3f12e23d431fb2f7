//! Parameters such as `max_connections`, which must be at least as high on a standby as on its primary.
//!
//! With lower values PostgreSQL refuses to start, or pauses replay and shuts down when promoted
//! ("insufficient parameter settings"). A standby records the primary's values in `pg_control` when it
//! replays them.

use crate::datadir::control::{LIMITS, LimitValues};
use crate::error::Error;
use crate::handle::Postgres;
use crate::settings::Settings;
use crate::util::parser::parameters_in;
use std::ffi::OsString;
use tokio::time::Instant;

/// The lowest built-in default of each of [`LIMITS`] among the supported versions.
const DEFAULTS: LimitValues = [100, 8, 10, 0, 64];

/// Whether a hot standby needs at least its primary's value of this parameter.
pub fn is_hot_standby_limit(setting: &str) -> bool {
    LIMITS.iter().any(|(name, _)| *name == setting)
}

/// Whether a parameter with this value in the files certainly reaches `minimum`. PostgreSQL reads a leading zero as octal.
fn is_at_least(value: Option<&str>, default: u64, minimum: u64) -> bool {
    let decimal = |text: &str| text.parse().ok().filter(|number: &u64| number.to_string() == text);
    value.map_or(Some(default), decimal).is_some_and(|value| value >= minimum)
}

impl Settings {
    /// Command-line options that raise a standby's configured values to the primary's, where they are lower.
    pub(crate) async fn raised_limits(
        &self,
        minimum: &LimitValues,
        deadline: Instant,
    ) -> Result<Vec<OsString>, Error> {
        let mut in_files = parameters_in(&self.data_dir.join("postgresql.conf"));
        in_files.extend(parameters_in(&self.data_dir.join("postgresql.auto.conf")));
        let mut options = Vec::new();
        for (((name, _), minimum), default) in LIMITS.into_iter().zip(minimum).zip(DEFAULTS) {
            // Asking PostgreSQL takes about as long as starting it, so that is done only in doubt.
            if is_at_least(in_files.get(name).map(String::as_str), default, *minimum) {
                continue;
            }
            let configured = self.configured(name, deadline).await?;
            if configured.parse::<u64>().is_ok_and(|configured| configured < *minimum) {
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
            self.sql.row("read the hot standby limits", &format!("SELECT {columns}"), deadline).await?;
        let configured = configured.iter().map(|configured| configured.as_deref()?.parse::<u64>().ok());
        Ok(configured
            .zip(minimum)
            .any(|(configured, minimum)| configured.is_some_and(|configured| configured < minimum)))
    }
}

#[cfg(test)]
mod tests {
    use super::is_at_least;

    #[test]
    fn only_plain_numbers_and_defaults_are_trusted() {
        assert!(is_at_least(Some("200"), 100, 200) && is_at_least(None, 100, 100));
        assert!(!is_at_least(None, 100, 101));
        for value in ["199", "0200", "0xff", "2e2", ""] {
            assert!(!is_at_least(Some(value), 1000, 200), "{value}");
        }
    }
}
