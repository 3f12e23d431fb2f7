//! Validates a change of the dynamic configuration before it is written to the store.

use crate::config::{Section, Source};
use crate::host::directories;
use crate::instance;

/// Checks `after` against this member's configuration file. Changed PostgreSQL parameters are also checked with the
/// `postgres` program, if it is installed on this host.
///
/// # Errors
/// One line for each problem.
pub async fn validate_dynamic(source: &Source, before: Section, after: Section) -> Result<(), String> {
    let Some(settings) = source.validate_dynamic(&before, &after)? else { return Ok(()) };
    if directories::find_bin_dir(settings.postgres.bin_dir.as_deref(), &settings.postgres.data_dir).is_err() {
        return Ok(());
    }
    instance::try_parameters(&settings).await.map_err(|error| format!("{error:#}"))
}
